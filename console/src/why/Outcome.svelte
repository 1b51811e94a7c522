<!-- @component The progress and the outcome of a deployment. One that failed is followed by its rollback. -->
<script lang="ts">
  import { StackService } from '$proto/stack_pb';
  import { query } from '../api/query.svelte';
  import { deploymentState, hasSucceeded, noteOf, progressState } from '../model/deployment';
  import { sortedBy } from '../model/format';
  import { urgency } from '../model/state';
  import { linkTo } from '../ui/cell';
  import Output from '../ui/Output.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';
  import Outcome from './Outcome.svelte';
  import Verdict from './Verdict.svelte';

  const { stack, number }: { stack: string; number: string } = $props();
  // A call that waits would delay the progress, and occupy one of the browser's six connections.
  const source = query(
    StackService.method.getDeployment,
    () => ({ stack, number: /^\d{1,18}$/.test(number) ? BigInt(number) : 0n }),
    2000,
  );
  const deployment = $derived(source.data?.deployment);
  const services = $derived(deployment?.services.filter(({ readiness }) => readiness) ?? []);
</script>

<Section title="Deployment {deployment?.number ?? number}" note={deployment && noteOf(deployment)} padded>
  {#if source.error || !deployment}<p class="muted">{source.error || 'Loading…'}</p>{/if}
  {#if deployment}
    <Verdict state={deploymentState(deployment)} />
    {#each [...deployment.warnings, ...services.flatMap(({ warnings }) => warnings)] as warning}
      <p class="callout" data-tone="warn">{warning}</p>
    {/each}
    {#each deployment.failures as { service, message, instance, log }}
      {#if !deployment.reason.startsWith(`${service}: ${message}`)}<p><strong>{service}</strong>: {message}</p>{/if}
      {#if log.length > 0}<small>Last output of {instance}</small><Output text={log.join('\n')} />{/if}
    {/each}
    {#if services.length > 0 && !hasSucceeded(deployment)}
      <Table
        title="Progress of deployment {deployment.number}"
        rows={sortedBy(services, (service) => urgency(progressState(service)))}
        unfiltered
        columns={[
          { title: 'Service', cell: (row) => linkTo('services', row.name) },
          { title: 'State', cell: progressState },
          { title: 'Progress', minor: true, wide: true, cell: (row) => row.readiness?.summary },
        ]}
      />
    {/if}
  {/if}
</Section>
{#if deployment?.rolledBackBy && deployment.failures.length > 0}
  <Outcome {stack} number={String(deployment.rolledBackBy)} />
{/if}
