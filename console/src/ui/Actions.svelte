<!-- @component Buttons that open the plan of each action. -->
<script lang="ts">
  import type { Action } from '../actions/action';
  import { view } from '../shell/view.svelte';

  const { actions, small = false }: { actions: Action[]; small?: boolean } = $props();
</script>

{#each actions as action (action.caption ?? action.label)}
  <button
    class={['button', { small, primary: action.suggested && !small }]}
    aria-label="{action.label} {action.subject}"
    onclick={() => (view.action = action)}
  >
    {action.caption ?? action.label}
  </button>
{/each}
