// Properties of API objects that several screens need.
import { type Alert, AlertPhase } from '$proto/alert_pb';
import { Desired, type Instance, Phase } from '$proto/instance_pb';
import type { Node } from '$proto/node_pb';
import { MountKind, type PortSpec, Protocol, PublishMode, RolloutPhase, type Service } from '$proto/service_pb';
import type { HostUsage } from '$proto/usage_pb';
import { pairs, sum } from './format';

export const STACK_LABEL = 'skein.stack';
/** The container label that `skein service restart` changes. */
export const RESTARTED_LABEL = 'skein.restarted';

export const serviceName = (service: Service): string => service.spec?.name ?? service.id;
export const stackOf = (service: Service | undefined): string => service?.spec?.labels[STACK_LABEL] ?? '';
export const isInProject = ({ spec }: Service): boolean => spec?.container?.options?.volumeEpoch !== undefined;
/** The image as the user wrote it, before it was pinned to a digest. */
export function imageName({ spec }: Pick<Service, 'spec'>): string {
  const [name, image] = [spec?.labels['skein.image'], spec?.container?.image ?? ''];
  // An API client may have changed the image and left the label.
  return name && [`${name}@`, `${name}:latest@`, 'skein.internal/'].some((prefix) => image.startsWith(prefix))
    ? name
    : image;
}

export const isJob = ({ spec }: Service): boolean => spec?.mode.case === 'job' || spec?.mode.case === 'globalJob';
export const isRollingOut = ({ rollout }: Service): boolean => !!rollout && rollout.phase !== RolloutPhase.COMPLETED;

export const readyCount = (service: Service): string =>
  isJob(service) ? '' : `${service.status?.ready}/${service.status?.desired}`;

export function volumesOf({ spec }: Service): string[] {
  return (spec?.container?.mounts ?? [])
    .filter((mount) => mount.kind === MountKind.VOLUME && mount.source)
    .map((mount) => mount.source);
}

/** Returns the routes and published ports through which clients reach a service. */
export function entrancesOf({ spec }: Service): string[] {
  const routes = (spec?.routes ?? []).map((route) => `${route.host || '*'}${route.path === '/' ? '' : route.path}`);
  return [
    ...routes,
    ...(spec?.ports ?? []).filter((port) => port.publishedPort).map((port) => `:${port.publishedPort}`),
  ];
}

/** Where a published port is open. Follows `BalancePolicy::address_of`. */
export function listenersOf({ spec }: Pick<Service, 'spec'>, { publishedPort, protocol, mode }: PortSpec): string {
  const nodes = mode === PublishMode.HOST ? 'Nodes with an instance' : 'Every node';
  if (!spec?.balance?.loopbackPorts.includes(publishedPort)) return nodes;
  const exceptions = spec.balance.portAddresses
    .filter(({ port, udp }) => port === publishedPort && udp === (protocol === Protocol.UDP))
    .map(({ address }) => address);
  const address = exceptions.includes('::1') ? '127.0.0.1 and ::1' : (exceptions[0] ?? '127.0.0.1');
  return address ? `Only ${address}` : nodes;
}

/** `web` for `web.3`. */
export const serviceOfReplica = (name: string): string => name.replace(/\.[^.]*$/, '');

export const phaseOf = (instance: Instance): Phase => instance.observed?.phase || Phase.PENDING;
export const isWanted = (instance: Instance): boolean => instance.desired === Desired.RUN;
export const isActive = (instance: Instance): boolean => isWanted(instance) && phaseOf(instance) < Phase.STOPPED;
export const isRunning = (instance: Instance): boolean =>
  !instance.lost && phaseOf(instance) >= Phase.RUNNING && phaseOf(instance) <= Phase.DRAINING;

export const hasFailed = ({ observed }: Instance): boolean =>
  !!observed?.restarts?.streak || (observed?.phase === Phase.FAILED && observed.exitCode !== 0n);

export const nodeName = (node: Node): string => node.description?.name ?? node.id;
export const nodeLabels = (node: Node): string[] => pairs({ ...node.description?.labels, ...node.labels });

/** Fractions from 0 to 1. */
export interface Load {
  reserved: number;
  used?: number;
}
export type Resource = 'cpuMillis' | 'memoryBytes';

export function loadOf(resource: Resource, nodes: Node[], samples: HostUsage[]): Load {
  const allocatable =
    sum(nodes, (node) => node.description?.capacity?.[resource]) -
    sum(nodes, (node) => node.description?.reserved?.[resource]);
  const total = sum(samples, (sample) => (resource === 'cpuMillis' ? sample.cpuTotalMillis : sample.memoryTotalBytes));
  return {
    reserved: allocatable > 0 ? sum(nodes, (node) => node.reservedByInstances?.[resource]) / allocatable : 0,
    used: total > 0 ? sum(samples, (sample) => sample[resource]) / total : undefined,
  };
}

export const alertName = (alert: Alert): string => alert.labels.alertname ?? '';
export const alertKey = (alert: Alert): string => pairs(alert.labels).join();

export function needsAttention(alert: Alert): boolean {
  const suppressed = alert.silencedBy.length > 0 || alert.inhibitedBy.length > 0;
  return alert.phase === AlertPhase.FIRING && !suppressed && !['none', 'info'].includes(alert.labels.severity ?? '');
}
