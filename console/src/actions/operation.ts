// Starts and cancels operations, which the masters finish without the page.
import { Liveness, type Node } from '$proto/node_pb';
import { type Operation, OperationService, type OperationStep } from '$proto/operation_pb';
import { cluster } from '../api/cluster.svelte';
import { call } from '../api/rpc.svelte';
import { count, millis, moment, skein } from '../model/format';
import { nodeName } from '../model/objects';
import type { Action } from './action';

const describe = ({ target, backupId, backupCreatedAt }: OperationStep): string =>
  backupId
    ? `${target} loses the changes since ${moment(millis(backupCreatedAt))}`
    : `${target} has no usable backup; it keeps waiting unless the other backups contain its data`;

export function restoreNode(lost: Node): Action {
  const [method, name] = [OperationService.method.restoreNode, nodeName(lost)];
  const ready = cluster.nodes.filter(({ liveness }) => liveness === Liveness.READY).map(nodeName);
  return {
    label: 'Restore',
    caption: 'Restore data',
    subject: `the data of ${name}`,
    method,
    fields: [{ name: 'toNode', label: 'On node', choices: [['', 'Chosen by the scheduler'], ...ready] }],
    async plan({ toNode }) {
      const request = { node: lost.id, toNode };
      const { operation, warnings } = await call(method, { ...request, validateOnly: true });
      if (!operation?.steps.length) throw new Error(`No replica depends on the volumes of ${name}.`);
      return {
        summary: `Restores ${count(operation.steps.length, 'replica')} from backups. The restore stops if ${name} returns.`,
        details: operation.steps.filter(({ backupId }) => backupId).map(describe),
        warnings: [...operation.steps.filter(({ backupId }) => !backupId).map(describe), ...warnings],
        command: skein('volume', 'restore', '--node', name, ...(toNode ? ['--to', toNode] : [])),
        confirm: name,
        apply: (requestId) => call(method, { ...request, requestId }),
      };
    },
  };
}

export function cancelOperation({ id, kind, target }: Operation): Action {
  const method = OperationService.method.cancelOperation;
  const [noun, summary] =
    kind === 'restore-node'
      ? ['restore', 'Restored replicas stay on their new nodes, and the others keep waiting.']
      : [
          kind === 'retire-node' ? 'retirement' : 'drain',
          'Data that has moved stays on its new nodes, and the other services continue here.',
        ];
  return {
    label: 'Stop',
    caption: `Stop ${noun}`,
    subject: `the ${noun} of ${target}`,
    method,
    plan: () => ({
      summary,
      command: skein('operation', 'cancel', id),
      apply: () => call(method, { id }),
    }),
  };
}
