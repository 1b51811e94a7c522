// Actions on services and jobs. A plan holds the etag that it was made for.
import type { DescMethod } from '@bufbuild/protobuf';
import { ImageService } from '$proto/image_pb';
import type { Instance } from '$proto/instance_pb';
import { RunState } from '$proto/run_state_pb';
import {
  type PlannedInstance,
  PullPolicy,
  ReadinessState,
  RolloutControl,
  RolloutPhase,
  ScheduleControl,
  type Service,
  ServiceService,
  type ServiceSpec,
} from '$proto/service_pb';
import { VolumeService } from '$proto/volume_service_pb';
import { cluster } from '../api/cluster.svelte';
import { call, stream } from '../api/rpc.svelte';
import { type FieldChange, difference } from '../model/difference';
import { bytes, count, skein } from '../model/format';
import {
  RESTARTED_LABEL,
  imageName,
  isActive,
  isInProject,
  isJob,
  isRollingOut,
  isWanted,
  serviceName,
  stackOf,
  volumesOf,
} from '../model/objects';
import { link, route } from '../shell/route.svelte';
import { type Action, type Plan, type Values, offered } from './action';

const rpc = ServiceService.method;

/** The service as it is when the plan is made. */
interface Current {
  name: string;
  spec: ServiceSpec;
  target: { service: string; etag: string };
}

function action(
  service: Service,
  label: string,
  method: DescMethod,
  plan: (current: Current, values: Values) => Promise<Plan> | Plan,
): Action {
  const name = serviceName(service);
  return {
    label,
    method,
    subject: name,
    stack: stackOf(service),
    async plan(values) {
      const { spec, etag = '' } = (await call(rpc.getService, { service: service.id })).service ?? {};
      if (!spec) throw new Error(`${name} no longer exists.`);
      return plan({ name, spec, target: { service: service.id, etag } }, values);
    },
  };
}

async function placement(spec: ServiceSpec | undefined): Promise<PlannedInstance[]> {
  return spec ? (await call(rpc.planServices, { specs: [spec] })).instances : [];
}

function scale(service: Service): Action {
  const scaling = action(service, 'Scale', rpc.scaleService, async ({ name, spec, target }, { replicas = '' }) => {
    if (!/^\d{1,9}$/.test(replicas)) throw new Error('Enter the number of instances as a whole number.');
    const request = { ...target, replicas: Number(replicas) };
    const next = (await call(rpc.scaleService, { ...request, validateOnly: true })).service?.spec;
    const isStopped = service.status?.state === RunState.STOPPED;
    const autoscaled = spec.autoscale ? ' The autoscaler keeps this as a minimum for one scale-down window.' : '';
    return {
      summary:
        request.replicas === 0
          ? `Stops all instances of ${name}.`
          : `Runs ${count(request.replicas, 'instance')} of ${name}.${autoscaled}`,
      command: skein('service', 'scale', `${name}=${replicas}`),
      changes: difference(spec, next),
      // With a policy, the planner would ignore the number in the spec. It also cannot tell that a service will start.
      instances: isStopped ? undefined : await placement(next && { ...next, autoscale: undefined }),
      apply: (requestId) => call(rpc.scaleService, { ...request, requestId }),
    };
  });
  return {
    ...scaling,
    fields: [{ name: 'replicas', label: 'Instances', kind: 'numeric', initial: String(service.status?.desired ?? 1) }],
  };
}

/** As with `skein service restart`, a pinned `latest` tag moves to the image that it refers to now. */
async function refreshImage(spec: ServiceSpec, stack: string): Promise<FieldChange[]> {
  const { container, placement } = spec;
  const image = imageName({ spec });
  if (!container || container.image === image) return [];
  const { pullPolicy, image: before } = container;
  const isLatest = (/:([^/:]+)$/.exec(image)?.[1] ?? 'latest') === 'latest';
  if (pullPolicy !== PullPolicy.UNSPECIFIED || !isLatest) return [];
  const { reference } = await call(ImageService.method.resolveImage, {
    image,
    stack,
    constraints: placement?.constraints,
  });
  if (!reference || reference === before) return [];
  container.image = reference;
  return [{ path: 'container.image', before, after: reference }];
}

function restart(service: Service): Action {
  return action(service, 'Restart', rpc.updateService, async ({ name, spec, target }) => {
    const labels = spec.container?.labels ?? {};
    // A project keeps its containers while the part before the semicolon stays the same.
    const kept = isInProject(service) ? `${labels[RESTARTED_LABEL]?.split(';')[0] ?? ''};` : '';
    labels[RESTARTED_LABEL] = kept + new Date().toISOString();
    const stack = stackOf(service);
    const changes = await refreshImage(spec, stack);
    const inPlace = kept !== '' && changes.length === 0;
    return {
      changes,
      summary: inPlace
        ? 'Stops and starts each container, which keeps its files.'
        : "Replaces every instance according to the service's update policy.",
      // `skein service restart` would replace the containers of a start-first service.
      command: inPlace
        ? skein('compose', '-p', stack, 'restart', '--no-deps', name.replace(`${stack}_`, ''))
        : skein('service', 'restart', name),
      instances: inPlace ? undefined : await placement(spec),
      apply: (requestId) => call(rpc.updateService, { ...target, spec, requestId }),
    };
  });
}

/** Generation 0 stands for the previous one. */
export function rollBack(service: Service, toGeneration = 0n): Action {
  return action(service, 'Roll back', rpc.controlRollout, async ({ name, spec, target }) => {
    const request = { ...target, control: RolloutControl.UNDO, toGeneration };
    const next = (await call(rpc.controlRollout, { ...request, validateOnly: true })).service;
    const outdated = cluster
      .instancesOf(service)
      .filter((instance) => isActive(instance) && !next?.currentGenerations.includes(instance.generation));
    return {
      summary: `Returns to ${toGeneration ? `generation ${toGeneration}` : 'the previous generation'} and replaces ${count(outdated.length, 'instance')}. Instances that still run it are not restarted.`,
      command: skein('service', 'rollback', name, ...(toGeneration ? ['--to', String(toGeneration)] : [])),
      changes: difference(spec, next?.spec),
      details: outdated.map((instance) => `${instance.name} (generation ${instance.generation}) is replaced`),
      apply: (requestId) => call(rpc.controlRollout, { ...request, requestId }),
    };
  });
}

function controlRollout(service: Service, label: string, control: RolloutControl, summary: string): Action {
  return action(service, label, rpc.controlRollout, async ({ name, target }) => {
    await call(rpc.controlRollout, { ...target, control, validateOnly: true });
    const old = cluster
      .instancesOf(service)
      .filter((instance) => isActive(instance) && !service.currentGenerations.includes(instance.generation));
    return {
      summary,
      details: old.map(
        (instance) =>
          `${instance.name} (generation ${instance.generation}) ${control === RolloutControl.PAUSE ? 'keeps running' : 'is replaced'}`,
      ),
      command: skein('service', label.toLowerCase(), name),
      apply: (requestId) => call(rpc.controlRollout, { ...target, control, requestId }),
    };
  });
}

function runJob(service: Service): Action {
  return action(service, 'Run', rpc.runJob, async ({ name, target }) => {
    await call(rpc.runJob, { ...target, validateOnly: true });
    return {
      summary: 'Starts a run now, regardless of any schedule.',
      command: skein('job', 'run', name),
      apply: (requestId) => call(rpc.runJob, { ...target, requestId }),
    };
  });
}

function toggleSchedule(service: Service): Action {
  const suspended = service.spec?.schedule?.suspend;
  const control = suspended ? ScheduleControl.RESUME : ScheduleControl.SUSPEND;
  return action(service, suspended ? 'Resume' : 'Suspend', rpc.controlSchedule, ({ name, target }) => ({
    summary: suspended
      ? 'Starts runs again from the next scheduled time.'
      : 'Skips scheduled runs until the job is resumed. Runs in progress continue.',
    command: skein('job', suspended ? 'resume' : 'suspend', name),
    apply: (requestId) => call(rpc.controlSchedule, { ...target, control, requestId }),
  }));
}

const BACKUP_METHODS = {
  dump: 'Saves the output of the dump command.',
  hold: 'The hold command runs during the copy.',
  pause: 'Each container is frozen during its copy.',
  stop: 'Each instance is stopped during its copy.',
  unpaused: 'The volumes are copied while in use.',
  none: 'The containers that write to the data are frozen briefly.',
};

export function backUpVolumes(service: Service): Action {
  const method = VolumeService.method.createVolumeBackup;
  return action(service, 'Back up', method, ({ name, spec }) => ({
    summary: `Backs up each replica, one at a time. ${BACKUP_METHODS[spec.backup?.method.case ?? 'none']}`,
    details: (spec.backup?.volumes.length ? spec.backup.volumes : volumesOf(service)).map(
      (volume) => `Volume ${volume}`,
    ),
    command: skein('volume', 'backup', name),
    async apply(_, progress) {
      const failures = [];
      for await (const { replica, news } of stream(method, { target: name })) {
        if (news.case === 'progress') progress(`${replica}: ${bytes(news.value.doneBytes)} saved`);
        if (news.case === 'error') failures.push(`${replica}: ${news.value}`);
      }
      if (failures.length > 0) throw new Error(failures.join('\n'));
    },
  }));
}

export function serviceActions(service: Service): Action[] {
  if (service.deleting || service.ownerId) return [];
  if (isJob(service)) return offered([runJob(service), service.spec?.schedule && toggleSchedule(service)]);
  const { rollout } = service;
  const failed = service.status?.readiness?.state === ReadinessState.FAILED;
  return offered([
    rollout?.phase === RolloutPhase.AWAITING_PROMOTION && {
      ...controlRollout(
        service,
        'Promote',
        RolloutControl.PROMOTE,
        'Accepts the canaries and replaces the remaining instances.',
      ),
      suggested: true,
    },
    // After a rollback, the previous generation is the abandoned one. The list of generations still offers it.
    service.generation > 1n &&
      !rollout?.isRollback && {
        ...rollBack(service),
        suggested: failed && isRollingOut(service),
      },
    rollout?.phase === RolloutPhase.RUNNING &&
      controlRollout(service, 'Pause', RolloutControl.PAUSE, 'Stops replacing instances until the rollout is resumed.'),
    rollout?.phase === RolloutPhase.PAUSED &&
      controlRollout(service, 'Resume', RolloutControl.RESUME, 'Continues the rollout and resets its failure count.'),
    service.spec?.mode.case === 'replicated' && scale(service),
    !service.stopped && restart(service),
    volumesOf(service).length > 0 && backUpVolumes(service),
  ]);
}

export function instanceActions(instance: Instance): Action[] {
  const service = cluster.service(instance.serviceId);
  if (!service || service.deleting || isJob(service) || !isWanted(instance) || !instance.nodeId || instance.lost)
    return [];
  const request = { service: service.id, instance: instance.id };
  const restart = action(service, 'Restart', rpc.restartInstance, async ({ name }) => {
    const after = (await call(rpc.restartInstance, { ...request, validateOnly: true })).service;
    return {
      summary: `Stops ${instance.name} on ${instance.nodeName}, then starts a new container with the same name and volumes.`,
      warnings: after?.status?.ready ? [] : [`No other instance is ready, so ${name} is unavailable in the meantime.`],
      command: skein('instance', 'restart', instance.name),
      async apply(requestId) {
        await call(rpc.restartInstance, { ...request, requestId });
        if (route.id === instance.id) location.hash = link('services', name);
      },
    };
  });
  return offered([{ ...restart, subject: instance.name }]);
}
