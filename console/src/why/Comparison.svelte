<!-- @component The differences between two deployments of a stack or, without `to`, between one and the current services. -->
<script lang="ts">
  import { StackService } from '$proto/stack_pb';
  import { query } from '../api/query.svelte';
  import { compareSpecs, currentSpecs, deployedSpecs, projectPaths } from '../model/deployment';
  import Diff from '../ui/Diff.svelte';

  const { stack, from, to }: { stack: string; from: bigint; to?: bigint } = $props();
  const { getDeployment } = StackService.method;
  const first = query(getDeployment, () => ({ stack, number: from, includeDefinition: true }));
  const second = query(getDeployment, () => (to ? { stack, number: to, includeDefinition: true } : undefined), 30_000);
  const after = $derived(to ? second.data && deployedSpecs(second.data) : first.data && currentSpecs(first.data));
</script>

{#if first.data && after}
  {#each compareSpecs(deployedSpecs(first.data), after, projectPaths(first.data, second.data)) as { name, result, changes } (name)}
    <div class="row"><strong class="grow">{name}</strong><span class="tag">{result}</span></div>
    <Diff {changes} />
  {:else}<p class="muted">No differences.</p>{/each}
{:else}<p class="muted">{first.error || second.error || 'Loading…'}</p>{/if}
