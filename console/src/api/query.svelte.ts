// Polls a read-only call while its component is shown. Responses are cached, so returning to a screen is immediate.
import {
  type DescMessage,
  type DescMethodUnary,
  type MessageInitShape,
  type MessageShape,
  create,
  toJsonString,
} from '@bufbuild/protobuf';
import { Consistency } from '$proto/api_pb';
import { view } from '../shell/view.svelte';
import { cluster } from './cluster.svelte';
import { call, credential, messageOf, repeat } from './rpc.svelte';
import { may } from './session.svelte';

const CACHED_RESPONSES = 200;
const cache = new Map<string, unknown>();

/** After an error, `data` keeps the last response. */
export interface Query<T> {
  readonly data: T | undefined;
  readonly error: string;
}

/** Nothing is requested while `request` returns undefined, or if the role does not allow the call. */
export function query<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  request: () => MessageInitShape<I> | undefined,
  interval: number | (() => number) = 5000,
): Query<MessageShape<O>> {
  const input = $derived(may(method) ? request() : undefined);
  const key = $derived(
    input && `${credential.token} ${method.toString()} ${toJsonString(method.input, create(method.input, input))}`,
  );
  let latest = $state.raw<{ key: string; data?: unknown; error: string }>();
  const current = $derived(latest && latest.key === key ? latest : { data: cache.get(key ?? ''), error: '' });

  $effect(() => {
    const own = key;
    const overrides = cluster.connection === 'live' ? {} : { consistency: Consistency.STALE };
    void cluster.writes;
    if (!own || !view.visible) return;
    return repeat(typeof interval === 'number' ? interval : interval(), async (signal) => {
      try {
        const data = await call(method, { ...input, ...overrides } as MessageInitShape<I>, {
          signal,
          timeout: 'consistency' in overrides ? 2000 : undefined,
        });
        cache.delete(own);
        cache.set(own, data);
        if (cache.size > CACHED_RESPONSES) cache.delete(cache.keys().next().value ?? '');
        if (!signal.aborted) latest = { key: own, data, error: '' };
      } catch (error) {
        const reason =
          cluster.connection === 'no quorum' ? 'This data cannot be updated without a leader.' : messageOf(error);
        if (!signal.aborted) latest = { key: own, data: cache.get(own), error: reason };
      }
    });
  });

  return {
    get data() {
      return current.data as MessageShape<O> | undefined;
    },
    get error() {
      return current.error;
    },
  };
}

/** For lists that are read from the local copy of the instances, which arrives last. */
export const instanceSource: Query<true> = {
  get data() {
    return cluster.instancesLoaded || undefined;
  },
  error: '',
};
