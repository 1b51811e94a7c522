<!-- @component The failures and alerts of the time range, even if they are over, each with a link to its minutes. -->
<script lang="ts">
  import type { Event } from '$proto/event_pb';
  import type { Causes } from '../api/causes.svelte';
  import { cluster } from '../api/cluster.svelte';
  import { CAUSES } from '../model/events';
  import { moment, sortedBy } from '../model/format';
  import { serviceName, serviceOfReplica } from '../model/objects';
  import { around, encodePeriod } from '../model/period';
  import { TONES } from '../model/state';
  import { range } from '../shell/range.svelte';
  import { link } from '../shell/route.svelte';
  import Icon from '../ui/Icon.svelte';
  import Section from '../ui/Section.svelte';

  const { causes }: { causes: Causes } = $props();
  const jobs = $derived(cluster.services.filter(({ spec }) => spec?.schedule).map(serviceName));
  let shown = $state(3);

  function ownerOf({ subject }: Event): [screen: string, name: string] {
    if (!subject?.name) return ['', ''];
    if (subject.kind === 'node') return ['nodes', subject.name];
    const service = cluster.service(subject.serviceId || subject.id);
    if (service) return ['services', serviceName(cluster.service(service.ownerId) ?? service)];
    // Old runs are deleted, but their names start with the name of their job.
    const name = subject.kind === 'instance' ? serviceOfReplica(subject.name) : subject.name;
    return ['services', jobs.findLast((job) => name.startsWith(`${job}-`)) ?? name];
  }

  const problems = $derived(
    causes.found.filter(({ at, cause }) => at >= range.from && cause !== 'Deployment' && cause !== 'Scaling'),
  );
  const groups = $derived(
    sortedBy(
      [...Map.groupBy(problems, ({ cause, event }) => `${cause} ${ownerOf(event)}`).values()].flatMap((group) =>
        group.slice(-1).map((first) => ({ ...first, event: (group[0] ?? first).event, times: group.length })),
      ),
      ({ cause }) => TONES.indexOf(CAUSES[cause]),
    ),
  );
</script>

{#if groups.length > 0}
  <Section title="What went wrong" note={range.label}>
    {#snippet tools()}{#if groups.length > shown}<button class="button small" onclick={() => (shown += 20)}>
          Show more
        </button>{/if}{/snippet}
    <ul class="list">
      {#each groups.slice(0, shown) as { at, cause, event, times }}
        {const [screen, name] = $derived(ownerOf(event))}
        <li class="row" data-tone={CAUSES[cause]}>
          <Icon name={CAUSES[cause]} />
          <p class="grow">
            <strong>{name || 'Cluster'}: {cause}</strong>
            <small>{times > 1 ? `${times} times since` : 'at'} {moment(at)}</small><br /><span class="muted">
              {event.message}
            </span>
          </p>
          <a
            class="button small"
            aria-label="Investigate {name}: {cause}"
            href={link(screen, name, { focus: encodePeriod(around(at)) })}
          >
            Investigate
          </a>
        </li>
      {/each}
    </ul>
  </Section>
{/if}
