<!-- @component What the loss of each node would do to a stack. -->
<script lang="ts">
  import { ServiceOutcome } from '$proto/availability_pb';
  import { StackService } from '$proto/stack_pb';
  import { query } from '../../api/query.svelte';
  import { count, skein } from '../../model/format';
  import type { Tone } from '../../model/state';
  import Command from '../../ui/Command.svelte';
  import Empty from '../../ui/Empty.svelte';
  import Icon from '../../ui/Icon.svelte';
  import Section from '../../ui/Section.svelte';
  import Drills from '../Drills.svelte';

  const { stack }: { stack: string } = $props();
  // Each response takes the masters several passes of the planner.
  const explained = query(StackService.method.explainAvailability, () => ({ stack }), 15_000);

  function toneOf(outcome: ServiceOutcome): Tone {
    if (outcome === ServiceOutcome.KEEPS_SERVING) return 'good';
    return outcome === ServiceOutcome.RESTARTS ? 'warn' : 'bad';
  }
</script>

{#snippet row(tone: Tone, name: string, message: string, remedies: string[])}
  <li class="row" data-tone={tone}>
    <Icon name={tone} />
    <div class="grow">
      <p><strong>{name}</strong> {message}</p>
      {#each remedies as remedy}<p class="muted">Remedy: {remedy}</p>{/each}
    </div>
  </li>
{/snippet}

{#if explained.data}
  {#each explained.data.nodes as { node, losesQuorum, services, data, unreachableHosts } (node)}
    <Section title="If {node} is lost" note={losesQuorum ? 'the masters lose their quorum' : undefined}>
      <ul class="list">
        {#each unreachableHosts as host}
          {@render row('bad', host, 'is unreachable, because it resolves only to this node', [
            'let it follow the nodes with skein cluster entry-point set',
          ])}
        {/each}
        {#each services as { service, outcome, message, remedies }}
          {@render row(toneOf(outcome), service, message, remedies)}
        {/each}
        {#each data as { source, writesAtRisk, message, remedies }}
          {@render row(writesAtRisk ? 'warn' : 'bad', source, message, remedies)}
        {/each}
      </ul>
    </Section>
  {/each}
  {#if explained.data.omittedNodes > 0}<p class="muted">
      {count(explained.data.omittedNodes, 'more node')} not shown.
    </p>{/if}
  {#if explained.data.drills}<Drills drills={[explained.data.drills]} />{/if}
  <Command command={skein('explain', 'availability', stack)} />
{:else}<Empty text={explained.error || 'Loading…'} />{/if}
