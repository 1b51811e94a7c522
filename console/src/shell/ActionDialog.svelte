<!-- @component Shows an action's plan and its equivalent command, and applies exactly that plan. -->
<script lang="ts">
  import { Code } from '@connectrpc/connect';
  import { untrack } from 'svelte';
  import type { Action, Plan, Result } from '../actions/action';
  import { cluster } from '../api/cluster.svelte';
  import { codeOf, messageOf, newRequestId } from '../api/rpc.svelte';
  import Command from '../ui/Command.svelte';
  import Dialog from '../ui/Dialog.svelte';
  import Diff from '../ui/Diff.svelte';
  import PlannedInstances from '../ui/PlannedInstances.svelte';
  import ActionField from './ActionField.svelte';
  import { notify, view } from './view.svelte';

  const props: { action: Action } = $props();
  // An action can outlast its dialog.
  const action = untrack(() => props.action);
  const title = `${action.label} ${action.subject}`;
  const SHOWN_DETAILS = 12;

  const values = $state(Object.fromEntries((action.fields ?? []).map(({ name, initial = '' }) => [name, initial])));
  const fields = $derived(action.fields?.filter(({ applies }) => applies?.(values) ?? true) ?? []);
  const missing = $derived(
    fields
      .filter(({ name, required }) => required && !values[name])
      .map(({ label }) => label)
      .join(', '),
  );
  let confirmation = $state('');
  let result = $state.raw<Result>();
  let plan = $state.raw<Plan>();
  let planning = $state(true);
  let conflicts = $state(0);
  let error = $state('');
  let progress = $state('');
  let requestId = '';

  $effect(() => {
    const input = Object.fromEntries(fields.map(({ name }) => [name, values[name] ?? '']));
    void conflicts;
    let superseded = false;
    planning = true;
    const timer = setTimeout(
      async () => {
        try {
          const next = missing ? undefined : await action.plan(input);
          if (!superseded) [plan, error, planning, requestId] = [next, '', false, newRequestId()];
        } catch (failure) {
          if (!superseded) [plan, error, planning] = [undefined, messageOf(failure), false];
        }
      },
      requestId ? 200 : 0,
    );
    return () => {
      superseded = true;
      clearTimeout(timer);
    };
  });

  function close(): void {
    if (view.action === action) view.action = undefined;
  }

  async function apply(event: SubmitEvent): Promise<void> {
    event.preventDefault();
    [progress, error] = ['Applying…', ''];
    try {
      await plan?.apply(
        requestId,
        (text) => (progress = text),
        (shown) => (result = shown),
      );
      cluster.writes++;
      notify(`Applied: ${title}`);
      if (!result) close();
    } catch (failure) {
      if (view.action !== action) notify(`${title} failed: ${messageOf(failure)}`);
      else if (codeOf(failure) === Code.Aborted) conflicts++;
      else error = messageOf(failure);
    }
    progress = '';
  }
</script>

<Dialog {title} onclose={close}>
  {#if result}
    <p class="result" role="status">{result.text}</p>
    {#if result.command}<Command command={result.command} />{/if}
    <div class="buttons row">
      <span class="grow"></span><button class="button primary" onclick={close} {@attach (done) => done.focus()}>
        Done
      </button>
    </div>
  {:else}
    <form class="column" onsubmit={apply}>
      {#each fields as field (field.name)}<ActionField {field} bind:value={values[field.name]} />{/each}
      {#if conflicts > 0}<p class="callout" data-tone="warn" role="alert">
          {action.subject} changed after the plan was made, so nothing was applied. Review the new plan.
        </p>{/if}
      {#if plan}
        {const { summary, changes = [], details = [], warnings = [], instances, command } = $derived(plan)}
        <p aria-live="polite">{summary}</p>
        {#each warnings as warning}<p class="callout" data-tone="warn">{warning}</p>{/each}
        {#if details.length > 0}<ul class="card list">
            {#each details.slice(0, SHOWN_DETAILS) as detail}<li>
                {detail}
              </li>{/each}{#if details.length > SHOWN_DETAILS}<li class="muted">
                and {details.length - SHOWN_DETAILS} more
              </li>{/if}
          </ul>{/if}
        <Diff {changes} />
        {#if instances}<PlannedInstances {instances} />{/if}
        {#if command}<div class="field"><small>Equivalent command</small><Command {command} /></div>{/if}
        {#if plan.confirm}<ActionField
            field={{ name: '', label: `Type ${plan.confirm} to confirm` }}
            bind:value={confirmation}
          />{/if}
      {/if}
      {#if error}<p class="callout" data-tone="bad" role="alert">{error}</p>{/if}
      <div class="buttons row">
        <small class="grow" role="status">{missing ? `Required: ${missing}` : planning ? 'Planning…' : progress}</small>
        <button type="button" class="button" onclick={close}>{progress ? 'Hide' : 'Cancel'}</button>
        <button
          class="button primary"
          disabled={!plan ||
            (!!plan.confirm && confirmation.trim() !== plan.confirm) ||
            planning ||
            !!progress ||
            cluster.connection !== 'live'}
        >
          {action.label}
        </button>
      </div>
    </form>{/if}
</Dialog>

<style>
  .result {
    white-space: pre-line;
  }
  .buttons {
    position: sticky;
    bottom: 0;
    z-index: 2;
    margin: 8px -20px -20px;
    padding: 12px 20px;
    border-top: 1px solid var(--line);
    background: var(--card);
  }
</style>
