<!-- @component All stacks, each with the most urgent state of its services. -->
<script lang="ts">
  import type { Service } from '$proto/service_pb';
  import { cluster } from '../api/cluster.svelte';
  import { firstOf, sortedBy } from '../model/format';
  import { entrancesOf, isInProject, stackOf } from '../model/objects';
  import { serviceState, urgency } from '../model/state';
  import { linkTo } from '../ui/cell';
  import Filter from '../ui/Filter.svelte';
  import Heading from '../ui/Heading.svelte';
  import Table from '../ui/Table.svelte';

  const members = $derived(cluster.services.filter((service) => stackOf(service) && !service.ownerId));
  const stacks = $derived<[string, Service[]][]>(sortedBy([...Map.groupBy(members, stackOf)], ([name]) => name));
</script>

<Heading title="Stacks" note="Compose projects and Swarm stacks."><Filter /></Heading>
<Table
  title="Stacks"
  rows={stacks}
  empty="Nothing is deployed yet."
  command="skein compose up -d"
  columns={[
    { title: 'Name', cell: ([name]) => linkTo('stacks', name) },
    { title: 'State', cell: ([, services]) => sortedBy(services.map(serviceState), urgency)[0] },
    { title: 'Services', cell: ([, services]) => services.length, numeric: true },
    {
      title: 'Kind',
      cell: ([, services]) => (services.some(isInProject) ? 'Compose project' : 'Swarm stack'),
      minor: true,
    },
    { title: 'Routes and ports', cell: ([, services]) => firstOf(services.flatMap(entrancesOf), 3), minor: true },
  ]}
/>
