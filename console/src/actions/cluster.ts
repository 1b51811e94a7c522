// Actions on nodes, alerts, tokens and the cluster state.
import { AccessService, type Token } from '$proto/access_pb';
import { type Alert, AlertPhase, AlertService, type Silence } from '$proto/alert_pb';
import { BackupService } from '$proto/backup_pb';
import { CertificateService } from '$proto/certificate_pb';
import type { Instance } from '$proto/instance_pb';
import { Availability, DataKind, DataNeed, type Node, type NodeData, NodeService } from '$proto/node_pb';
import { OperationService, OperationStepKind } from '$proto/operation_pb';
import { ServiceAvailability } from '$proto/service_pb';
import { cluster } from '../api/cluster.svelte';
import { call, stream } from '../api/rpc.svelte';
import { session } from '../api/session.svelte';
import { bytes, count, skein, sum } from '../model/format';
import { alertName, isActive, isJob, nodeName } from '../model/objects';
import { alertState } from '../model/state';
import { download } from '../ui/download';
import { type Action, type Plan, offered } from './action';

function effectOfDrain(instance: Instance, data: NodeData[]): string {
  const service = cluster.service(instance.serviceId);
  const own = data.filter(({ owner, need }) => owner === instance.name && need === DataNeed.IN_USE);
  const volume = own.find(({ kind }) => kind === DataKind.VOLUME);
  if (volume) return `${instance.name} cannot move, because its volume ${volume.source} exists only on this node`;
  if (own[0]) return `${instance.name} leaves its data in ${own[0].source} behind`;
  if (service && isJob(service)) return `${instance.name} runs until it finishes`;
  return `${instance.name} ${service?.spec?.mode.case === 'global' ? 'stops' : 'moves to another node if one fits'}`;
}

const isHighlyAvailable = (id: string): boolean => cluster.service(id)?.spec?.availability === ServiceAvailability.HIGH;

async function drainWithData(node: Node, summary: string): Promise<Plan> {
  const method = OperationService.method.drainNode;
  const { operation } = await call(method, { node: node.id, validateOnly: true });
  const moves = operation?.steps.filter(({ kind }) => kind === OperationStepKind.MOVE) ?? [];
  return {
    summary,
    details: moves.map((step) => `The data of ${step.target} first moves to ${step.node}, with a short stop`),
    command: skein('node', 'drain', nodeName(node)),
    apply: (requestId) => call(method, { node: node.id, requestId }),
  };
}

function setAvailability(node: Node, label: string, availability: Availability, summary: string): Action | false {
  const { getNode, updateNode } = NodeService.method;
  return (
    node.availability !== availability && {
      label,
      subject: nodeName(node),
      method: updateNode,
      async plan() {
        const { etag, data = [] } = (await call(getNode, { node: node.id })).node ?? {};
        const affected = availability === Availability.DRAINED ? cluster.instancesOn(node).filter(isActive) : [];
        if (affected.some(({ serviceId }) => isHighlyAvailable(serviceId))) return drainWithData(node, summary);
        return {
          summary,
          details: affected.map((instance) => effectOfDrain(instance, data)),
          command: skein('node', label.toLowerCase(), nodeName(node)),
          apply: (requestId) => call(updateNode, { node: node.id, availability, etag, requestId }),
        };
      },
    }
  );
}

export function nodeActions(node: Node): Action[] {
  return offered([
    setAvailability(node, 'Activate', Availability.ACTIVE, 'The node accepts new instances again.'),
    setAvailability(node, 'Pause', Availability.PAUSED, 'The node keeps its instances but does not accept new ones.'),
    setAvailability(
      node,
      'Drain',
      Availability.DRAINED,
      "Moves the node's instances away, within each service's disruption budget.",
    ),
  ]);
}

const SILENCE_HOURS: Record<string, number> = { '30m': 0.5, '2h': 2, '8h': 8, '1d': 24, '7d': 168 };

export function alertActions(alert: Alert): Action[] {
  const { createSilence, listAlerts } = AlertService.method;
  const matchers = Object.entries(alert.labels)
    .map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    .sort();
  const silence: Action = {
    label: 'Silence',
    subject: alertName(alert),
    method: createSilence,
    suggested: true,
    fields: [
      { name: 'duration', label: 'Duration', initial: '2h', choices: Object.keys(SILENCE_HOURS) },
      { name: 'comment', label: 'Comment', initial: '' },
    ],
    async plan({ duration = '', comment = '' }) {
      const { alerts } = await call(listAlerts, { matchers });
      const request = {
        silence: { matchers, comment, author: session.caller?.user?.name ?? 'console' },
        lasts: { seconds: BigInt((SILENCE_HOURS[duration] ?? 0) * 3600) },
      };
      return {
        summary: `Suppresses notifications about ${count(alerts.length, 'alert')} for ${duration}. The rule is still evaluated.`,
        details: alerts.map((matched) => alertState(matched).reason),
        command: skein(
          'alert',
          'silence',
          'add',
          ...matchers,
          '--for',
          duration,
          ...(comment ? [`--comment=${comment}`] : []),
        ),
        apply: (requestId) => call(createSilence, { ...request, requestId }),
      };
    },
  };
  return offered([alert.phase !== AlertPhase.RESOLVED && alert.silencedBy.length === 0 && silence]);
}

export function expireSilence({ id, matchers }: Silence): Action {
  const method = AlertService.method.expireSilence;
  return {
    label: 'Expire',
    subject: `silence ${id}`,
    method,
    plan: () => ({
      summary: 'Notifications resume for alerts with these labels.',
      details: matchers,
      command: skein('alert', 'silence', 'expire', id),
      apply: (requestId) => call(method, { id, requestId }),
    }),
  };
}

export function revokeToken({ id, user }: Token): Action {
  const method = AccessService.method.revokeToken;
  return {
    label: 'Revoke',
    subject: `token ${id}`,
    method,
    plan: () => ({
      summary: `Revokes this ${user ? `token of ${user}` : 'join token'} immediately and cancels the calls that use it. This cannot be undone.`,
      command: skein('token', 'rm', id),
      apply: () => call(method, { token: id }),
    }),
  };
}

export function renewCertificate(host: string): Action {
  const method = CertificateService.method.renewCertificate;
  return {
    label: 'Renew',
    subject: host,
    method,
    async plan() {
      await call(method, { host, validateOnly: true });
      return {
        summary: "Orders a new certificate now. Each order counts toward the certificate authority's rate limits.",
        command: skein('certificate', 'renew', host),
        apply: (requestId) => call(method, { host, requestId }),
      };
    },
  };
}

export const backUpCluster: Action = {
  label: 'Back up',
  subject: 'the cluster state',
  method: BackupService.method.saveBackup,
  plan: () => ({
    summary: 'Downloads the services, nodes, configs, secrets and users as cluster.backup. Volumes are not included.',
    command: skein('backup', 'save', 'cluster.backup'),
    async apply(_, progress) {
      const chunks = [];
      for await (const { content } of stream(BackupService.method.saveBackup, {})) {
        chunks.push(new Uint8Array(content));
        progress(`${bytes(sum(chunks, (chunk) => chunk.length))} received`);
      }
      download('cluster.backup', chunks);
    },
  }),
};
