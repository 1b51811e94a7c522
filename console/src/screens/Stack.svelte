<!-- @component One stack. -->
<script lang="ts">
  import { StackService } from '$proto/stack_pb';
  import { offered } from '../actions/action';
  import { rollBackStack } from '../actions/deploy';
  import { startStack, stopStack } from '../actions/lifecycle';
  import { removeStack } from '../actions/removal';
  import { cluster } from '../api/cluster.svelte';
  import { query } from '../api/query.svelte';
  import { count, sortedBy } from '../model/format';
  import { entrancesOf, stackOf } from '../model/objects';
  import { link, route } from '../shell/route.svelte';
  import Actions from '../ui/Actions.svelte';
  import Empty from '../ui/Empty.svelte';
  import Heading from '../ui/Heading.svelte';
  import Logs from '../ui/Logs.svelte';
  import Tabs from '../ui/Tabs.svelte';
  import Availability from './stack/Availability.svelte';
  import Compare from './stack/Compare.svelte';
  import EditButton from './stack/EditButton.svelte';
  import File from './stack/File.svelte';
  import Summary from './stack/Summary.svelte';

  const { id }: { id: string } = $props();
  const history = query(StackService.method.listDeployments, () => ({ stack: id }), 2000);
  const deployments = $derived(history.data?.deployments ?? []);
  const target = $derived(history.data?.rollbackTarget ?? 0n);
  const members = $derived(cluster.services.filter((service) => stackOf(service) === id));
  const services = $derived(
    sortedBy(
      members.filter(({ ownerId }) => !ownerId),
      (service) => -entrancesOf(service).length,
    ),
  );
  const tab = $derived(route.get('tab'));
</script>

<Heading
  title={id}
  note={services.length > 0
    ? `Stack with ${count(services.length, 'service')}`
    : 'This stack does not exist. It may have been removed.'}
  trail={[{ text: 'Stacks', href: link('stacks') }]}
>
  {#if deployments.length > 0}<EditButton stack={id} label="Edit" />{/if}
  <Actions
    actions={offered([
      target > 0n && rollBackStack(id, deployments, target),
      services.some(({ stopped }) => stopped) && startStack(id),
      services.some(({ stopped }) => !stopped) && stopStack(id),
      services.length > 0 && removeStack(id),
    ])}
  />
</Heading>
<Tabs label="Views" choices={['Summary', 'File', 'Compare', 'Availability', 'Logs']} />
{#if tab === 'logs'}<Logs kind="stack" {id} instances={members.flatMap((service) => cluster.instancesOf(service))} />
{:else if tab === 'availability'}<Availability stack={id} />
{:else if tab !== 'file' && tab !== 'compare'}<Summary {id} {services} {history} />
{:else if deployments.length === 0}<Empty
    text={history.data ? 'The history starts with the next deployment.' : history.error || 'Loading…'}
  />
{:else if tab === 'file'}<File stack={id} {deployments} />
{:else}<Compare stack={id} {deployments} />{/if}
