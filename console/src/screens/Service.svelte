<!-- @component One service or job. -->
<script lang="ts">
  import { offered } from '../actions/action';
  import { removeService } from '../actions/removal';
  import { serviceActions } from '../actions/service';
  import { cluster } from '../api/cluster.svelte';
  import { isJob, serviceName, stackOf } from '../model/objects';
  import { serviceState } from '../model/state';
  import { link, route } from '../shell/route.svelte';
  import Actions from '../ui/Actions.svelte';
  import Heading from '../ui/Heading.svelte';
  import Logs from '../ui/Logs.svelte';
  import Tabs from '../ui/Tabs.svelte';
  import Terminal from '../ui/Terminal.svelte';
  import Missing from './Missing.svelte';
  import Autoscaling from './service/Autoscaling.svelte';
  import Generations from './service/Generations.svelte';
  import Summary from './service/Summary.svelte';
  import Traffic from './service/Traffic.svelte';
  import { mayExec } from './shortcuts';
  import EditButton from './stack/EditButton.svelte';

  const { id }: { id: string } = $props();
  const service = $derived(cluster.service(id));
  const spec = $derived(service?.spec);
  const tabs = $derived(
    [
      'Summary',
      spec?.autoscale && 'Autoscaling',
      spec?.ports.length && 'Traffic',
      'Generations',
      'Logs',
      !spec?.schedule && mayExec(service) && 'Terminal',
    ].filter((tab) => typeof tab === 'string'),
  );
  const tab = $derived(tabs.find((tab) => tab.toLowerCase() === route.get('tab')));
</script>

{#if service}
  {const list = $derived(isJob(service) ? 'Jobs' : 'Services')}
  <Heading
    title={serviceName(service)}
    state={serviceState(service)}
    trail={[
      { text: list, href: link(list.toLowerCase()) },
      { text: stackOf(service), href: link('stacks', stackOf(service)) },
    ]}
  >
    <Actions actions={serviceActions(service)} />{#if stackOf(service)}<EditButton
        stack={stackOf(service)}
        label="Edit stack"
      />{/if}
    <Actions actions={offered([!service.deleting && removeService(service)])} />
  </Heading>
  <Tabs label="Views" choices={tabs} />
  {#if tab === 'Autoscaling'}<Autoscaling service={serviceName(service)} />
  {:else if tab === 'Traffic'}<Traffic service={service.id} />
  {:else if tab === 'Generations'}<Generations {service} />
  {:else if tab === 'Logs'}<Logs kind="service" {id} instances={cluster.instancesOf(service)} />
  {:else if tab === 'Terminal'}<Terminal id={service.id} />
  {:else}<Summary {service} />{/if}
{:else}<Missing kind="service" {id} />{/if}
