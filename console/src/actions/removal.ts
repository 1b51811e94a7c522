// Removes services and stacks. The masters finish the removal of a stack.
import { Code, ConnectError } from '@connectrpc/connect';
import { SecretService } from '$proto/access_pb';
import { ConfigService } from '$proto/config_pb';
import { type Service, ServiceService } from '$proto/service_pb';
import { StackService } from '$proto/stack_pb';
import { cluster } from '../api/cluster.svelte';
import { call, codeOf, delay } from '../api/rpc.svelte';
import { count, skein } from '../model/format';
import { STACK_LABEL, entrancesOf, isInProject, serviceName, stackOf, volumesOf } from '../model/objects';
import { link, route } from '../shell/route.svelte';
import type { Action, Plan } from './action';

const { deleteService, getService } = ServiceService.method;
const DEPLOYED_LABEL = 'io.skein.deployed';

const servicesOf = (stack: string): Service[] =>
  cluster.services.filter((service) => stackOf(service) === stack && !service.ownerId);

export function lostEntrances(services: Service[]): string[] {
  const entrances = services.flatMap(entrancesOf);
  return entrances.length > 0 ? [`Clients can no longer reach ${entrances.join(', ')}.`] : [];
}

function ignore(code: Code): (error: unknown) => undefined {
  return (error) => {
    if (codeOf(error) !== code) throw error;
  };
}

/** Only those that deployments have created. The cluster may have the only copy of the others. */
async function filesOf(stack: string): Promise<string[]> {
  const files = [];
  let pageToken = '';
  do {
    const page = await call(ConfigService.method.listConfigs, { pageSize: 1000, pageToken });
    const deployed = page.configs.filter(({ spec }) => spec?.labels[DEPLOYED_LABEL]);
    for (const { spec } of deployed.filter(({ spec }) => spec?.labels[STACK_LABEL] === stack))
      files.push(`config ${spec?.name}`);
    pageToken = page.nextPageToken;
  } while (pageToken);
  // A cluster without a key has no secrets.
  const listed = await call(SecretService.method.listSecrets, {}).catch(ignore(Code.FailedPrecondition));
  for (const { name } of listed?.secrets.filter((one) => one.deployed && one.labels[STACK_LABEL] === stack) ?? [])
    files.push(`secret ${name}`);
  return files;
}

/** Returns what was kept. */
async function removeAll(stack: string, requestId: string, progress: (text: string) => void): Promise<string[]> {
  await call(StackService.method.removeStack, { stack, requestId });
  for (;;) {
    const { removal, pending } = await call(StackService.method.getStackProgress, { stack });
    if (!removal || removal.finished) return removal?.kept ?? [];
    progress(pending[0] ?? 'Waiting for the masters…');
    await delay(500);
  }
}

async function plan(stack: string): Promise<Plan> {
  const [services, files] = [servicesOf(stack), await filesOf(stack)];
  const isPlanned = (now: Service): boolean =>
    services.some(({ id, generation }) => id === now.id && generation === now.generation);
  return {
    summary: `Removes ${count(services.length, 'service')} and the stack's history, so it cannot be rolled back.`,
    warnings: lostEntrances(services),
    details: [
      ...[...services.map(serviceName), ...files].map((name) => `${name} is removed`),
      ...[...new Set(services.flatMap(volumesOf))].map((name) => `volume ${name} is kept`),
    ],
    command: services.some(isInProject) ? skein('compose', '-p', stack, 'down') : skein('stack', 'rm', stack),
    confirm: stack,
    async apply(requestId, progress, show) {
      if (!servicesOf(stack).every(isPlanned)) throw new ConnectError(`stack ${stack} has changed`, Code.Aborted);
      const kept = await removeAll(stack, requestId, progress);
      if (kept.length > 0) show({ text: kept.join('\n') });
      if (route.screen === 'stacks' && route.id === stack) location.hash = link('');
    },
  };
}

export const removeStack = (stack: string): Action => ({
  label: 'Remove',
  subject: stack,
  stack,
  method: StackService.method.removeStack,
  plan: () => plan(stack),
});

export const removeService = (service: Service): Action => ({
  label: 'Remove',
  subject: serviceName(service),
  stack: stackOf(service),
  method: deleteService,
  async plan() {
    const current = (await call(getService, { service: service.id })).service ?? service;
    const [name, stack] = [serviceName(current), stackOf(current)];
    const request = { service: current.id, etag: current.etag };
    await call(deleteService, { ...request, validateOnly: true });
    const returns = stack && ` The next deployment of ${stack} creates it again, unless you delete it from the file.`;
    return {
      summary: `Stops and removes ${name} with its containers.${returns}`,
      warnings: lostEntrances([current]),
      details: volumesOf(current).map((volume) => `volume ${volume} is kept`),
      command: skein('service', 'rm', name),
      confirm: name,
      apply: (requestId) => call(deleteService, { ...request, requestId }),
    };
  },
});
