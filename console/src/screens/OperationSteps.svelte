<!-- @component The progress or result of a node's restore, drain or retirement. -->
<script lang="ts">
  import { type Operation, OperationState, type OperationStep } from '$proto/operation_pb';
  import { bytes, millis, moment, words } from '../model/format';
  import { type State, type Tone, stateOf } from '../model/state';
  import Table from '../ui/Table.svelte';

  const { operation }: { operation: Operation } = $props();

  const TITLES: Partial<Record<string, string>> = { 'restore-node': 'Restore', 'retire-node': 'Retirement' };
  const TONES: Partial<Record<OperationState, Tone>> = {
    [OperationState.RUNNING]: 'busy',
    [OperationState.SUCCEEDED]: 'good',
    [OperationState.FAILED]: 'bad',
  };
  const stepState = ({ target, state, message }: OperationStep): State =>
    stateOf(target)(TONES[state] ?? 'idle', words(OperationState[state]), message || 'The step reports no problem.');
  const detailsOf = ({ progress, activity, message, notes }: OperationStep): string =>
    progress ? `${activity}: ${bytes(progress.doneBytes)}` : activity || message || notes.join('; ');
</script>

<Table
  title="{TITLES[operation.kind] ?? 'Drain'} of {moment(millis(operation.createdAt))}"
  rows={operation.steps}
  columns={[
    { title: 'Step', cell: (row) => row.target },
    { title: 'State', cell: stepState },
    { title: 'Node', cell: (row) => row.node },
    { title: 'Backup', cell: (row) => row.backupCreatedAt, minor: true },
    { title: 'Progress', cell: detailsOf, wide: true, minor: true },
  ]}
/>
