<!-- @component Merged, searchable logs. Scrolling up holds the view still while lines keep arriving. -->
<script lang="ts">
  import { getAbortSignal, untrack } from 'svelte';
  import type { Instance } from '$proto/instance_pb';
  import { KEPT_LINES, type LogLine, LogReader } from '../api/logs.svelte';
  import { plainText, spansOf } from '../model/ansi';
  import { moment, number } from '../model/format';
  import { isRunning } from '../model/objects';
  import { type Period, encodePeriod, wire } from '../model/period';
  import { range } from '../shell/range.svelte';
  import { route } from '../shell/route.svelte';
  import { view } from '../shell/view.svelte';
  import { download } from './download';
  import Filter from './Filter.svelte';
  import Icon from './Icon.svelte';
  import RangePicker from './RangePicker.svelte';
  import Section from './Section.svelte';
  import Toggle from './Toggle.svelte';

  interface Props {
    kind: 'stack' | 'service' | 'instance';
    id: string;
    /** The instances whose new lines are followed. */
    instances?: Instance[];
    /** Replaces the console's time range. */
    period?: Period;
  }
  const { kind, id, instances = [], period }: Props = $props();

  const PAGE = 200;
  const COLORS = ['text', 'bad', 'good', 'warn', 'blue', 'magenta', 'cyan'].map((name) => `var(--${name})`);
  const value = $derived(id);
  const search = $derived(route.get('q'));
  const pattern = $derived(
    search && `(?i)${route.get('regex') ? search : search.replace(/[\\^$.*+?()[\]{}|]/g, '\\$&')}`,
  );
  const fixed = $derived(period ?? range.fixed);
  const follows = $derived(!fixed && instances.length > 0);
  const reader = $derived(
    new LogReader(
      { case: kind, value },
      pattern,
      period ? { since: wire(period.from), until: wire(period.to) } : range.bounds(),
    ),
  );
  const running = $derived(instances.filter(isRunning));
  const tail = $derived(Math.min(1000, Math.ceil(KEPT_LINES / Math.max(1, running.length))));
  $effect(() => {
    const [own, signal] = [reader, getAbortSignal()];
    untrack(() => void own.search(signal));
  });
  $effect(() => {
    if (view.visible && follows && !reader.isSearching) return reader.follow(untrack(() => tail));
  });

  let held = $state.raw<{ reader: LogReader; lines: LogLine[] }>();
  let limit = $state(PAGE);
  const isHeld = $derived(held?.reader === reader);
  const lines = $derived(isHeld && held ? held.lines : reader.lines);
  const since = $derived(Number(reader.bounds.since?.seconds) * 1000);
  const inRange = $derived(lines.filter(({ at }) => at >= since));
  const found = $derived(inRange.length > 0 ? inRange : lines);

  function follow(element: HTMLElement): void {
    if (found.length > 0 && !isHeld) element.scrollTop = element.scrollHeight;
  }

  function onscroll({ currentTarget: box }: { currentTarget: HTMLElement }): void {
    held = box.scrollHeight - box.scrollTop - box.clientHeight < 30 ? undefined : { reader, lines };
  }

  const save = (): void =>
    download(
      `${id}.log`,
      found.map((line) => `${new Date(line.at).toISOString()} ${line.instance} ${plainText(line.text)}\n`),
    );
</script>

<Section title="Logs" note={!follows ? '' : isHeld ? 'Paused' : 'Following'}>
  {#snippet tools()}
    {#if isHeld && follows}<button class="button" onclick={() => (held = undefined)}>Follow</button>{/if}
    {#if !period}<RangePicker />{/if}<Filter label="Search logs" /><Toggle name="regex" label="Regex" />
    <button class="button quiet" aria-label="Download logs" onclick={save}><Icon name="download" /></button>
  {/snippet}
  <!-- svelte-ignore a11y_no_noninteractive_tabindex (the keyboard must be able to scroll it) -->
  <div
    class={['lines mono', { short: period }]}
    role="log"
    aria-live="off"
    aria-label="Log lines"
    tabindex="0"
    {onscroll}
    {@attach follow}
  >
    {#if found.length > limit}<p>
        <button class="button small" onclick={() => (limit += PAGE)}>Show earlier lines</button>
      </p>
    {:else if reader.isPartial && found[0]}<p class="muted">
        These are the last {number(found.length)} lines.
        <a href={route.with({ [period ? 'focus' : 'range']: encodePeriod({ from: since, to: found[0].at }) })}>
          Show the lines before them
        </a>
      </p>
    {:else if found.length > inRange.length}<p class="muted">Nothing in this time range. These lines are older.</p>{/if}
    {#each found.slice(-limit) as line (line)}
      <p class={{ stderr: line.isError }}>
        <time class="muted">{moment(line.at)}</time>{#if kind !== 'instance'}<span class="source">
            {line.instance}
          </span>{/if}<span class="text grow">
          {#each spansOf(line.text) as { text, color, bold }}<span class={{ bold }} style:color={COLORS[color]}>
              {text}
            </span>{/each}
        </span>
      </p>
    {:else}<p class="muted">
        {reader.isSearching
          ? 'Searching…'
          : search
            ? 'No line in this time range matches.'
            : 'No output in this time range.'}
      </p>{/each}
    {#each reader.problems.slice(0, 5) as problem}<p class="muted">{problem}</p>{/each}
  </div>
</Section>

<style>
  .lines {
    height: max(320px, 100dvh - 290px);
    padding: 8px 0;
    overflow: auto;
    outline-offset: -2px;
  }
  p {
    display: flex;
    gap: 14px;
    padding: 1px 16px;
  }
  p:hover {
    background: var(--inset);
  }
  .stderr {
    box-shadow: inset 2px 0 var(--warn-fill);
  }
  .source {
    color: var(--accent);
  }
  .text {
    white-space: pre-wrap;
  }
  .bold {
    font-weight: 700;
  }
  .short {
    height: auto;
    max-height: 50dvh;
  }
  @media (max-width: 760px) {
    p {
      flex-wrap: wrap;
      row-gap: 0;
    }
    .text {
      flex-basis: 100%;
    }
  }
</style>
