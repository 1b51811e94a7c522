// The state of each master. Its health comes with the heartbeat, and the details from polling the master itself.
import {
  ClusterService,
  type GetMemberStatusResponse,
  type GetStatusResponse,
  type Member,
  MemberHealth,
} from '$proto/cluster_pb';
import { sortedBy } from '../model/format';
import { memberState } from '../model/infrastructure';
import type { State } from '../model/state';
import { view } from '../shell/view.svelte';
import { cluster } from './cluster.svelte';
import { call, repeat } from './rpc.svelte';

/** Polls while the calling component is shown. Only the leader is needed, unless it is too old to report health. */
export function memberStates(
  polled: 'all' | 'needed',
): () => { member: Member; status?: GetStatusResponse; state: State }[] {
  let reports = $state.raw(new Map<string, GetMemberStatusResponse | undefined>());
  const known = $derived(!!cluster.status);
  $effect(() => {
    if (!view.visible || !known) return;
    return repeat(4000, async (signal) => {
      for (const { name, leader, health } of sortedBy(cluster.status?.members ?? [], ({ leader }) => Number(!leader))) {
        const isPolled = polled === 'all' || leader || health === MemberHealth.UNSPECIFIED;
        const report = isPolled
          ? await call(ClusterService.method.getMemberStatus, { name }, { signal }).catch(() => undefined)
          : undefined;
        if (signal.aborted) return;
        reports = new Map(reports).set(name, report);
      }
    });
  });
  return () => {
    // Only the leader knows round-trip times and differing states.
    const members = (reports.get(cluster.status?.leader ?? '')?.status ?? cluster.status)?.members ?? [];
    return sortedBy(members, ({ name }) => name).map((member) => ({
      member,
      status: reports.get(member.name)?.status,
      state: memberState(member, reports.get(member.name)),
    }));
  };
}
