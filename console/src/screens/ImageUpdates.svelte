<!-- @component The tags that services follow, and what has become of their new digests. -->
<script lang="ts">
  import { type FollowedImage, ImageService, type ImageUpdate, ImageUpdateState } from '$proto/image_pb';
  import { offered } from '../actions/action';
  import { lookUpImage, updateImage } from '../actions/image';
  import { query } from '../api/query.svelte';
  import { words } from '../model/format';
  import { type State, type Tone, stateOf } from '../model/state';
  import { type Cell, linkTo, mono } from '../ui/cell';
  import Table from '../ui/Table.svelte';

  interface Row {
    tag: FollowedImage;
    update?: ImageUpdate;
  }

  const { WAITING, POSTPONED, UPDATING, APPLIED, REJECTED, PAUSED } = ImageUpdateState;
  const TONES: Partial<Record<ImageUpdateState, Tone>> = {
    [POSTPONED]: 'warn',
    [UPDATING]: 'busy',
    [APPLIED]: 'good',
    [REJECTED]: 'warn',
    [PAUSED]: 'bad',
  };

  const followed = query(ImageService.method.listImageUpdates, () => ({}), 2000);
  const tags = $derived(followed.data?.images ?? []);
  const rows = $derived(
    tags.flatMap((tag): Row[] => (tag.updates.length > 0 ? tag.updates.map((update) => ({ tag, update })) : [{ tag }])),
  );
  const warnings = $derived([
    ...(followed.data?.warnings ?? []),
    ...tags.filter(({ error }) => error).map(({ image, error }) => `Cannot look up ${image}: ${error}`),
  ]);

  function resultOf({ tag, update }: Row): State {
    const state = stateOf(tag.image);
    if (!update) return state('idle', 'No update', 'No lookup has found a new digest.');
    const reason = [update.reason || update.reference, ...update.log].join('\n');
    return state(TONES[update.state] ?? 'idle', words(ImageUpdateState[update.state]), reason);
  }

  /** Only the latest digest of a tag can be deployed. */
  function actionsOf({ tag, update }: Row): Cell {
    if (update !== tag.updates[0]) return undefined;
    const mayStart = update && [WAITING, POSTPONED, REJECTED].includes(update.state);
    return { actions: offered([lookUpImage(tag), mayStart && updateImage(tag, update.state)]) };
  }
</script>

{#each warnings as warning}<p class="callout" data-tone="warn">{warning}</p>{/each}
<Table
  title="Updates"
  source={followed}
  {rows}
  empty="No service follows its image’s tag. To do so, set x-skein.updates to auto or notify in its Compose file."
  columns={[
    { title: 'Image', cell: ({ tag }) => mono(tag.image) },
    { title: 'Stack', cell: ({ tag }) => linkTo('stacks', tag.stack) },
    { title: 'Digest', cell: ({ update }) => mono(update?.reference.split(':').at(-1)?.slice(0, 12)), minor: true },
    { title: 'State', cell: resultOf },
    { title: 'Reason', cell: ({ update }) => update?.reason, wide: true, minor: true },
    { title: 'Checked', cell: ({ tag }) => tag.checkedAt, minor: true },
    { title: 'Actions', cell: actionsOf },
  ]}
/>
