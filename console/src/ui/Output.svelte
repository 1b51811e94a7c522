<!-- @component What an instance wrote, as text. -->
<script lang="ts">
  const { text }: { text: string } = $props();
</script>

<pre>{text}</pre>

<style>
  pre {
    padding: 10px 12px;
    border-radius: 8px;
    background: var(--inset);
    white-space: pre-wrap;
  }
</style>
