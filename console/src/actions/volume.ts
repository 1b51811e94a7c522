// Restores and removes volumes.
import type { VolumeBackup } from '$proto/volume_pb';
import { type Volume, VolumeService } from '$proto/volume_service_pb';
import { cluster } from '../api/cluster.svelte';
import { call, stream } from '../api/rpc.svelte';
import { bytes, millis, moment, skein } from '../model/format';
import { nodeName, stackOf } from '../model/objects';
import type { Action } from './action';

export const replicaOf = ({ service, slot, node }: VolumeBackup): string => `${service}.${slot || node}`;

export function placeOf({ nodeVolumes, node, obstacle }: VolumeBackup): string {
  if (nodeVolumes.length === 0) return 'Repository';
  return `${nodeVolumes.join(', ')} on ${node}${obstacle && ` (${obstacle})`}`;
}

export function restoreBackup(backup: VolumeBackup): Action {
  const method = VolumeService.method.restoreVolumeBackup;
  const [replica, service] = [replicaOf(backup), cluster.service(backup.service)];
  const taken = moment(millis(backup.createdAt));
  const point = backup.nodeVolumes[0] ? placeOf(backup) : `the backup of ${taken} (${bytes(backup.sizeBytes)})`;
  return {
    label: 'Restore',
    subject: replica,
    method,
    stack: service ? stackOf(service) : backup.stack,
    fields: [
      {
        name: 'node',
        label: 'On node',
        required: !service,
        choices: [['', service ? 'The node that has its volumes' : 'Choose a node'], ...cluster.nodes.map(nodeName)],
      },
    ],
    plan: ({ node }) => ({
      summary: service
        ? `Restores ${point}. ${replica} is unavailable in the meantime.`
        : `Restores the backup of ${taken} on ${node}, where ${backup.service} will run once it is deployed.`,
      warnings: service && [`${replica} loses the changes since ${taken}. If the restore fails, it stays stopped.`],
      details: backup.volumes.map(
        (name) => `volume ${name} is restored; its current contents are kept in another volume`,
      ),
      command: skein('volume', 'restore', replica, '--backup', backup.id.slice(0, 8), ...(node ? ['--to', node] : [])),
      confirm: replica,
      async apply(_, progress, show) {
        for await (const { news } of stream(method, { replica, node, backupId: backup.id })) {
          if (news.case === 'progress') progress(`${bytes(news.value.doneBytes)} restored`);
          if (news.case !== 'restored') continue;
          const aside = news.value.movedAside.map((name) => `The previous contents are in volume ${name}.`);
          show({ text: [`${replica} was restored on ${news.value.node}.`, ...aside, ...news.value.notes].join('\n') });
        }
      },
    }),
  };
}

export function removeVolume({ name, node, lastBackupAt, homePath }: Volume): Action {
  const method = VolumeService.method.removeVolume;
  const backup = lastBackupAt ? `Its last backup is from ${moment(millis(lastBackupAt))}.` : 'It has no known backup.';
  return {
    label: homePath ? 'Forget' : 'Remove',
    subject: `${name} on ${node}`,
    method,
    plan: () => ({
      summary: homePath
        ? `Skein stops tracking ${homePath}. Its files stay, because they belong to a project’s directory.`
        : 'Deletes the volume and its contents. This cannot be undone.',
      warnings: homePath ? [] : [backup],
      command: skein('volume', 'rm', name, '--node', node),
      confirm: name,
      apply: () => call(method, { name, node }),
    }),
  };
}
