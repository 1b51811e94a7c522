<!-- @component A stack's deployments, and a picture in which routes lead to services, and services to their volumes. -->
<script lang="ts">
  import { StackService } from '$proto/stack_pb';
  import { stackActions } from '../actions/deploy';
  import { cluster } from '../api/cluster.svelte';
  import { query } from '../api/query.svelte';
  import { deploymentState, imagesOf, noteOf } from '../model/deployment';
  import { count, firstOf, sortedBy } from '../model/format';
  import { entrancesOf, imageName, isWanted, readyCount, serviceName, stackOf, volumesOf } from '../model/objects';
  import { serviceState } from '../model/state';
  import { link, route } from '../shell/route.svelte';
  import Actions from '../ui/Actions.svelte';
  import Dots from '../ui/Dots.svelte';
  import Heading from '../ui/Heading.svelte';
  import Icon from '../ui/Icon.svelte';
  import Status from '../ui/Status.svelte';
  import Table from '../ui/Table.svelte';
  import Outcome from '../why/Outcome.svelte';

  const { id }: { id: string } = $props();
  let shown = $state(20);
  const history = query(StackService.method.listDeployments, () => ({ stack: id }), 2000);
  const followed = $derived(route.get('deployment') || history.data?.deployments[0]?.number);
  const services = $derived(
    sortedBy(
      cluster.services.filter((service) => stackOf(service) === id && !service.ownerId),
      (service) => -entrancesOf(service).length,
    ),
  );
</script>

{#snippet attached(kind: 'route' | 'volume', names: string[])}
  <div class="side {kind}">
    {#if names.length > 0}<div class="card list">
        {#each names as q}<a class="row" href={link(`${kind}s`, '', { q })}>
            <Icon name={kind} /><span class="clip">{q}</span>
          </a>{/each}
      </div>
      <i></i>{/if}
  </div>
{/snippet}

<Heading
  title={id}
  note="Stack with {count(services.length, 'service')}"
  trail={[{ text: 'Services', href: link('services') }]}
>
  {#if history.data}<Actions actions={stackActions(id, history.data)} />{/if}
</Heading>
{#if followed}<Outcome stack={id} number={String(followed)} />{/if}
<ul class="card column">
  {#each services.slice(0, shown) as service (service.id)}
    <li>
      {@render attached('route', entrancesOf(service))}
      <div class="card padded field">
        <div class="row wrap">
          <a class="grow clip" href={link('services', serviceName(service))}>
            <strong>{serviceName(service)}</strong>
          </a><Status state={serviceState(service)} />
        </div>
        <div class="row">
          <code class="grow clip muted">{imageName(service)}</code><Dots
            instances={cluster.instancesOf(service).filter(isWanted)}
            limit={10}
          /><small>{readyCount(service)}</small>
        </div>
        {#if service.spec?.dependsOn.length}<small>
            Starts after {service.spec.dependsOn.map((other) => other.service).join(', ')}
          </small>{/if}
      </div>
      {@render attached('volume', volumesOf(service))}
    </li>
  {/each}
</ul>
{#if services.length > shown}<button class="button" onclick={() => (shown += 20)}>Show more</button>{/if}
<Table
  title="History"
  source={history}
  rows={history.data?.deployments}
  empty="The history starts with the next deployment."
  columns={[
    { title: 'Number', cell: (row) => Number(row.number) },
    { title: 'Outcome', cell: deploymentState },
    { title: 'Time', cell: (row) => row.createdAt },
    { title: 'User', cell: (row) => row.user },
    { title: 'Message', minor: true, wide: true, cell: (row) => [noteOf(row), row.reason].filter(Boolean).join('; ') },
    { title: 'Images', minor: true, cell: (row) => firstOf(imagesOf(row), 3) },
  ]}
/>

<style>
  ul {
    gap: 20px;
    padding: 4%;
    background: radial-gradient(var(--line-strong) 1px, transparent 1px) 0 0 / 20px 20px var(--page);
  }
  li {
    display: grid;
    grid-template-columns: minmax(0, 3fr) minmax(0, 4fr) minmax(0, 3fr);
  }
  .field {
    grid-template-columns: minmax(0, 1fr);
  }
  .side {
    --tone: var(--accent);
    display: flex;
    align-items: center;
  }
  .volume {
    flex-direction: row-reverse;
  }
  i {
    flex: 1 0 16px;
    border: 1px solid var(--accent);
    opacity: 0.5;
  }
  @media (max-width: 1000px) {
    li {
      display: block;
    }
    .route {
      flex-direction: column;
    }
    .volume {
      flex-direction: column-reverse;
    }
    .list {
      max-width: 100%;
    }
  }
</style>
