<!-- @component The Compose file of a deployment. -->
<script lang="ts">
  import { type Deployment, StackService } from '$proto/stack_pb';
  import { query } from '../../api/query.svelte';
  import { compareSpecs, currentSpecs, deployedSpecs } from '../../model/deployment';
  import { firstOf, skein } from '../../model/format';
  import { route } from '../../shell/route.svelte';
  import Command from '../../ui/Command.svelte';
  import { download } from '../../ui/download';
  import Empty from '../../ui/Empty.svelte';
  import Output from '../../ui/Output.svelte';
  import Section from '../../ui/Section.svelte';
  import DeploymentPicker from './DeploymentPicker.svelte';

  const { stack, deployments }: { stack: string; deployments: Deployment[] } = $props();
  const number = $derived(
    (deployments.find(({ number }) => String(number) === route.get('deployment')) ?? deployments[0])?.number,
  );
  const source = query(StackService.method.getDeployment, () => ({ stack, number, includeDefinition: true }));
  const stored = $derived(source.data?.deployment?.composeFile);
  const drifted = $derived(
    source.data ? compareSpecs(deployedSpecs(source.data), currentSpecs(source.data)).map(({ name }) => name) : [],
  );
</script>

<DeploymentPicker name="deployment" {deployments} value={number} />
{#if drifted.length > 0}
  <div class="callout row" data-tone="warn">
    <p class="grow">Changed since this deployment: {firstOf(drifted, 5).join(', ')}.</p>
    <a class="button small" href={route.with({ tab: 'compare', from: String(number), to: 'current' })}>Show changes</a>
  </div>
{/if}
{#if stored === '<redacted>'}
  <Empty text="Only users who may change this stack can read its Compose file." />
{:else if stored}
  {#await import('./yaml') then { toYaml }}
    {const text = $derived(toYaml(stored))}
    <Section title="Compose file" note="with variables and images resolved" padded>
      {#snippet tools()}<button class="button small" onclick={() => download(`${stack}.yaml`, [text])}>
          Download
        </button>{/snippet}
      <Output {text} />
      <Command command={skein('stack', 'export', stack, String(number))} />
    </Section>
  {:catch}<Empty text="The file could not be shown. Reload the page." />{/await}
{:else}<Empty text={source.data ? 'This deployment has no Compose file.' : source.error || 'Loading…'} />{/if}
