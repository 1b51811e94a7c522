<!-- @component The masters, their diagnosis of the cluster, and the backups of their state. -->
<script lang="ts">
  import { BackupService } from '$proto/backup_pb';
  import { ClusterService } from '$proto/cluster_pb';
  import { offered } from '../actions/action';
  import { backUpCluster } from '../actions/cluster';
  import { cluster } from '../api/cluster.svelte';
  import { memberStates } from '../api/members.svelte';
  import { query } from '../api/query.svelte';
  import { may } from '../api/session.svelte';
  import { bytes, latency, millis, sortedBy } from '../model/format';
  import { clusterStates, findingState } from '../model/infrastructure';
  import { urgency } from '../model/state';
  import Actions from '../ui/Actions.svelte';
  import { amount, mono } from '../ui/cell';
  import Heading from '../ui/Heading.svelte';
  import Table from '../ui/Table.svelte';
  import Verdict from '../why/Verdict.svelte';

  const members = memberStates('all');
  // Each call queries every node.
  const diagnosis = query(ClusterService.method.diagnose, () => ({}), 60_000);
  const backups = query(BackupService.method.listBackups, () => ({}), 15_000);
  const problem = $derived(backups.data?.problem || backups.data?.restoreTest?.problem);
</script>

<Heading
  title="Masters"
  note={cluster.status &&
    `Cluster ${cluster.status.clusterId}, term ${cluster.status.term}, connected to ${cluster.status.name}`}
>
  <Actions actions={offered([backUpCluster])} />
</Heading>
{#each clusterStates(cluster.status) as state}<Verdict {state} />{/each}
<Table
  title="Masters"
  rows={members()}
  columns={[
    { title: 'Name', cell: (row) => row.member.name },
    { title: 'State', cell: (row) => row.state },
    { title: 'API address', cell: (row) => mono(row.member.apiAddress), minor: true },
    { title: 'Version', cell: (row) => row.status?.version },
    { title: 'Applied entry', cell: ({ status }) => status && Number(status.appliedIndex), numeric: true, minor: true },
    {
      title: 'Round trip',
      cell: ({ member }) => amount(member.roundTrip && millis(member.roundTrip), latency),
      numeric: true,
      minor: true,
    },
  ]}
/>
<Table
  title="Diagnosis"
  source={diagnosis}
  rows={sortedBy(diagnosis.data?.findings ?? [], (finding) => urgency(findingState(finding)))}
  columns={[
    { title: 'Check', cell: (row) => row.check },
    { title: 'Result', cell: findingState },
    { title: 'Finding', cell: (row) => row.message, wide: true },
  ]}
/>
{#if problem}<Verdict state={{ subject: 'Backups', tone: 'bad', label: 'Backups are failing', reason: problem }} />{/if}
{#if may(BackupService.method.listBackups)}
  <Table
    title="Backups"
    source={backups}
    rows={backups.data?.backups}
    empty={backups.data?.folder
      ? `No backups in ${backups.data.folder} yet.`
      : 'Scheduled backups are disabled. Set backup-dir on the masters, or save one now.'}
    command="skein backup save cluster.backup"
    columns={[
      { title: 'File', cell: (row) => mono(row.file) },
      { title: 'Taken', cell: (row) => row.createdAt },
      { title: 'Master', cell: (row) => row.master, minor: true },
      { title: 'Size', cell: (row) => amount(row.sizeBytes, bytes), numeric: true },
    ]}
  />
{/if}
