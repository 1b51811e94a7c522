<!-- @component The navigation, which is a menu on phones. -->
<script lang="ts">
  import { Role } from '$proto/access_pb';
  import { cluster } from '../api/cluster.svelte';
  import { logOut, session } from '../api/session.svelte';
  import logo from '../logo.svg';
  import { words } from '../model/format';
  import { needsAttention } from '../model/objects';
  import Icon from '../ui/Icon.svelte';
  import { link, route } from './route.svelte';
  import { allowedScreens } from './screens';
  import { toggleTheme, view } from './view.svelte';

  let open = $state(false);
  const firing = $derived(cluster.alerts.filter(needsAttention).length);
  const user = $derived(session.caller?.user);
</script>

<header class={{ open }}>
  <div class="top row">
    <img src={logo} alt="" width="24" height="24" /><strong class="grow">Skein</strong>
    {#if cluster.loaded}<small class="connection row" data-tone={cluster.connection === 'live' ? 'good' : 'warn'}>
        {words(cluster.connection)}
      </small>{/if}
    <button class="menu button quiet" aria-label="Menu" aria-expanded={open} onclick={() => (open = !open)}>
      <Icon name={open ? 'close' : 'menu'} size={22} />
    </button>
  </div>
  <button class="search button" onclick={() => ([view.overlay, open] = ['palette', false])}>
    <Icon name="search" size={14} /><span class="grow">Search</span><kbd class="minor">
      {navigator.userAgent.includes('Mac') ? '⌘' : 'Ctrl'} K
    </kbd>
  </button>
  <nav aria-label="Screens">
    {#each allowedScreens() as { path, title, icon, group } (path)}
      {#if group}<small>{group}</small>{/if}
      <a
        class="row"
        href={link(path)}
        aria-current={route.screen === path ? 'page' : undefined}
        onclick={() => (open = false)}
      >
        <Icon name={icon} /><span class="grow">{title}</span>{#if path === 'alerts' && firing > 0}<span
            class="firing"
            data-tone="bad"
          >
            {firing}
          </span>{/if}
      </a>
    {/each}
  </nav>
  <div class="account row">
    <p class="grow clip">
      {#if user}<strong>{user.name}</strong><br /><small>
          {words(Role[user.role])}
        </small>{:else if session.caller}<small>Full access</small>{/if}
    </p>
    <button
      class="button quiet minor"
      aria-label="Keyboard shortcuts"
      title="Keyboard shortcuts"
      onclick={() => (view.overlay = 'keys')}
    >
      <kbd>?</kbd>
    </button>
    <button class="button quiet" aria-label="Switch theme" title="Switch theme" onclick={toggleTheme}>
      <Icon name="theme" />
    </button>
    <button class="button quiet" aria-label="Log out" title="Log out" onclick={logOut}><Icon name="exit" /></button>
  </div>
</header>

<style>
  header {
    position: sticky;
    top: 0;
    z-index: 4;
    display: flex;
    flex-direction: column;
    gap: 14px;
    height: 100dvh;
    padding: 20px 12px 12px;
    background: var(--frame);
    overflow-y: auto;
  }
  .top {
    padding: 0 6px;
    font-size: 0.9375rem;
  }
  .connection {
    gap: 6px;
  }
  .connection::before {
    content: '';
    width: 6px;
    height: 6px;
    border-radius: 50%;
    background: var(--fill);
    box-shadow: 0 0 0 3px var(--tint);
  }
  .menu {
    display: none;
  }
  .search {
    padding-right: 6px;
    border-color: var(--line);
    color: var(--muted);
    font-weight: 400;
    text-align: left;
  }
  nav {
    flex: 1;
  }
  nav small {
    display: block;
    padding: 16px 10px 4px;
    font-size: 0.6875rem;
  }
  a {
    gap: 10px;
    padding: 6px 10px;
    border-radius: 7px;
    color: var(--muted);
  }
  a:hover {
    color: var(--text);
  }
  a[aria-current] {
    --tone: var(--accent);
    background: var(--card);
    box-shadow:
      0 0 0 1px var(--line),
      var(--shadow);
    color: var(--text);
  }
  .firing {
    padding: 0 6px;
    border-radius: 9px;
    background: var(--tint);
    color: var(--tone);
    font-size: 0.6875rem;
  }
  .account {
    gap: 0;
    padding-left: 10px;
    line-height: 1.3;
  }
  @media (max-width: 760px) {
    header {
      padding: 8px;
    }
    header:not(.open) {
      height: auto;
    }
    header:not(.open) > :not(.top) {
      display: none;
    }
    .menu {
      display: flex;
    }
    a {
      padding-block: 9px;
    }
  }
</style>
