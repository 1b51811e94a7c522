<!-- @component A decorative line icon on a 16 px grid. -->
<script lang="ts" module>
  const CIRCLE = 'M2 8a6 6 0 1 0 12 0A6 6 0 1 0 2 8';
  const PATHS = {
    good: `${CIRCLE}M5.5 8.2l1.8 1.8 3.2-3.7`,
    warn: 'M8 2l6.5 11.5h-13zM8 6.5V9m0 2.2v.1',
    bad: 'M5.5 2h5L14 5.5v5L10.5 14h-5L2 10.5v-5zM6 6l4 4m0-4l-4 4',
    busy: 'M14 8a6 6 0 1 1-6-6m3 .8v.1M13.2 5v.1M8 5v3l2 1',
    idle: `${CIRCLE}M5.5 8h5`,
    overview: 'M2.5 2.5h4v6h-4zm7 0h4v3h-4zm0 6h4v5h-4zm-7 3h4v2h-4z',
    stack: 'M8 2l6 3-6 3-6-3zM2 8l6 3 6-3M2 11l6 3 6-3',
    service: 'M5.5 5.5h8v8h-8zM2.5 10.5v-8h8',
    instance: 'M8 1.8l5.5 3v6.4l-5.5 3-5.5-3V4.8zM2.5 4.8L8 8l5.5-3.2M8 8v6',
    size: 'M9.5 2.5h4v4m0-4L9 7M2.5 9.5v4h4m-4 0L7 9',
    timeline: 'M1.5 8h3l2-5 3 10 2-5h3',
    alert: 'M2.5 11.5h11L12 9V6a4 4 0 0 0-8 0v3zM6.5 14h3',
    upload: 'M8 10V2.5M5 5l3-3 3 3M2.5 10v3.5h11V10',
    download: 'M8 2v8M5 7l3 3 3-3M2.5 11v2.5h11V11',
    route: `${CIRCLE}h12M8 2c-3.3 3-3.3 9 0 12 3.3-3 3.3-9 0-12`,
    network: 'M6 2h4v3H6zM2 11h4v3H2zm8 0h4v3h-4zM8 5v3m-4 3V8h8v3',
    job: 'M2.5 3.5h11v10h-11zM5.5 2v3m5-3v3M2.5 7h11',
    volume: 'M3 4c0-2.7 10-2.7 10 0S3 6.7 3 4v8c0 2.7 10 2.7 10 0V4M3 8c0 2.7 10 2.7 10 0',
    image: 'M2 3h12v3H2zm1 3v7.5h10V6M6.5 9h3',
    node: 'M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.1m-.1 6.5h.1',
    master: 'M3 12.5L2 5l3.5 2.5L8 3l2.5 4.5L14 5l-1 7.5z',
    file: 'M3.5 2H9l3.5 3.5V14h-9zM9 2v3.5h3.5M6 8.5h4M6 11h4',
    user: 'M5.3 5a2.7 2.7 0 1 0 5.4 0 2.7 2.7 0 1 0-5.4 0M3 14c0-5 10-5 10 0',
    search: 'M2.5 7a4.5 4.5 0 1 0 9 0 4.5 4.5 0 1 0-9 0m8 3.5L14 14',
    close: 'M4 4l8 8m0-8l-8 8',
    menu: 'M2 4h12M2 8h12M2 12h12',
    copy: 'M6 6h7.5v7.5H6zM3.5 10h-1V2.5H10v1',
    theme: 'M13.5 9.5a5.8 5.8 0 1 1-7-7 5.2 5.2 0 0 0 7 7',
    exit: 'M6 2.5H2.5v11H6M6.5 8H14m-3-3l3 3-3 3',
    logs: 'M2.5 4h11m-11 4h7m-7 4h9',
    changes: 'M8 2v7M4.5 5.5h7M4.5 13h7',
    terminal: 'M3 4l4 4-4 4m6 0h4',
    arrow: 'M3 8h10M9.5 4.5L13 8l-3.5 3.5',
  };
  export type IconName = keyof typeof PATHS;
</script>

<script lang="ts">
  const { name, size = 16 }: { name: IconName; size?: number } = $props();
</script>

<svg width={size} height={size} viewBox="0 0 16 16" aria-hidden="true"><path d={PATHS[name]} /></svg>

<style>
  svg {
    flex: none;
    fill: none;
    stroke: var(--tone, currentColor);
    stroke-width: 1.4;
    stroke-linecap: round;
    stroke-linejoin: round;
  }
</style>
