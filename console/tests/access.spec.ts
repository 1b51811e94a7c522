// The three ways in, the roles, and what must never reach a script or another port.
import { once } from 'node:events';
import { createServer } from 'node:http';
import { request } from 'node:https';
import type { AddressInfo } from 'node:net';
import { type Page, expect } from '@playwright/test';
import { SAMPLE, act, button, heading, logIn, region, test, useCluster, visit, why } from './harness/browser';
import { eventually } from './harness/cluster';

const MARKUP = '<img src=x id=injected><b>bold</b>';

const cluster = useCluster({ nodes: 0 }, async (cluster) => {
  // The node has the master's address.
  await cluster.addNode('n1', '--advertise-address=127.0.0.1', '--ingress-address=127.0.0.1', '--dns-address=off');
  await cluster.deploy('shop', {
    services: { web: { ...SAMPLE, ports: ['8181:8080'], deploy: { labels: { note: MARKUP } } } },
  });
  await cluster.deploy('other', { services: { web: SAMPLE } });
  for (const stack of ['shop', 'other'])
    await cluster.deploy(stack, { services: { idle: { ...SAMPLE, deploy: { replicas: 0 } } } });
});

const master = (): string => `https://${cluster.addresses[0]}`;

async function logInAs(page: Page, name: string, role: string): Promise<void> {
  await page.goto(master());
  await page.getByLabel('invitation').fill(`skein login ${await cluster.invite(name, role)}`);
  await button(page, 'Log in').click();
  await expect(page.getByRole('banner')).toContainText(name);
}

test('a link works once, and a logout revokes its session', async ({ page }) => {
  for (const create of [() => cluster.link(), () => cluster.skein('console --link', master())]) {
    const link = await create();
    await logIn(page, link);
    expect(page.url()).not.toContain('code');
    const token = await page.evaluate(() => localStorage.getItem('skein.token') ?? '');
    await button(page, 'Log out').click();
    await expect(heading(page)).toHaveText('Log in to Skein');
    await page.goto(link);
    await expect(page.getByRole('alert')).toContainText('Login failed');
    await page.evaluate((token) => localStorage.setItem('skein.token', token), token);
    await page.reload();
    await expect(page.getByRole('alert')).toContainText('revoked');
  }
});

test("masters serve the console and its terminal under the team's name", async ({ page }) => {
  await cluster.certificate('console-cert', 'console.test');
  await cluster.skein('cluster config --set console.host=console.test --set console.certificate=console-cert');
  await eventually(async () =>
    expect(
      await cluster.shell(
        `openssl s_client </dev/null -servername console.test -connect ${cluster.addresses[0]} | cat`,
      ),
    ).toMatch(/CN ?= ?console.test/),
  );
  const response = await page.goto(await cluster.skein('console --link'));
  expect((await response?.securityDetails())?.subjectName).toBe('console.test');
  await expect(heading(page)).toHaveText('Overview');
  await visit(page, 'services/shop_web?tab=terminal');
  // The terminal takes the focus once it has loaded.
  await expect(region(page, 'Terminal')).toContainText('executable file not found');
  await page.getByLabel('Command').fill('/skein-sample exit 7');
  await button(page, 'Run').click();
  await expect(region(page, 'Terminal')).toContainText('Exited with code 7');
});

test("a reverse proxy that trusts the cluster's CA serves it under a path", async ({ page }) => {
  const ca = await cluster.skein('cluster ca');
  const proxy = createServer((incoming, outgoing) => {
    if (!incoming.url?.startsWith('/skein/')) return void outgoing.writeHead(404).end();
    const { method, headers, url } = incoming;
    const upstream = request(
      master() + url.slice('/skein'.length),
      { ca, method, headers, servername: '' },
      (response) => response.pipe(outgoing.writeHead(response.statusCode ?? 502, response.headers)),
    );
    incoming.pipe(upstream).on('error', () => outgoing.destroy());
  }).listen(0, '127.0.0.1');
  await once(proxy, 'listening');
  const { hash } = new URL(await cluster.skein('console --link', master()));
  await logIn(page, `http://console.test:${(proxy.address() as AddressInfo).port}/skein/${hash}`);
  await visit(page, 'services/other_web');
  await act(page, 'Scale', 'other_web', 'skein service scale other_web=2', 'other_web.2', { Instances: '2' });
  await expect(why(page, 'other_web.2: Ready')).toBeVisible();
  proxy.close().closeAllConnections();
});

for (const [rank, role] of ['viewer', "deployer --stack 'sh*' --read-all-stacks", 'operator', 'admin'].entries()) {
  test(`the role ${role} is offered only what it may do`, async ({ page }) => {
    await logInAs(page, `user${rank}`, role);
    const link = (name: string): ReturnType<typeof button> => page.getByRole('link', { name, exact: true });
    for (const [path, title, required, controls] of [
      ['services/shop_web', 'shop_web', 1, [button(page, 'Scale shop_web'), link('Terminal'), link('Deploy')]],
      ['services/other_web', 'other_web', 2, [button(page, 'Restart other_web'), link('Terminal')]],
      ['stacks/shop', 'shop', 1, [button(page, 'Roll back shop')]],
      ['stacks/other', 'other', 2, [button(page, 'Roll back other')]],
      ['nodes', 'Nodes', 2, [button(page, 'Drain n1')]],
      ['masters', 'Masters', 3, [button(page, 'Back up the cluster state'), link('Users and tokens')]],
    ] as const) {
      await visit(page, path);
      await expect(heading(page)).toHaveText(title);
      if (path.startsWith('stacks')) await expect(why(page, 'deployment 2')).toBeVisible();
      for (const control of controls) await expect(control).toBeVisible({ visible: rank >= required });
    }
  });
}

test('a token that is revoked during a watch ends the session', async ({ page, context }) => {
  const leaver = await context.newPage();
  await logInAs(leaver, 'leaver', 'viewer');
  await expect(heading(leaver)).toHaveText('Overview');
  await logIn(page, await cluster.link());
  await visit(page, 'users');
  const id = await cluster.skein('token ls --user leaver -q');
  await act(page, 'Revoke', `token ${id}`, `skein token rm ${id}`, 'leaver');
  await expect(leaver.getByRole('alert')).toContainText('revoked');
  await expect(leaver.getByText('shop_web')).toHaveCount(0);
});

test('markup in logs, labels, names, messages and files stays text', async ({ page }) => {
  await eventually(() => fetch(`http://127.0.0.1:8181/log?line=${encodeURIComponent(MARKUP)}`));
  await cluster.skein('node label n1', `note=${MARKUP}`);
  await cluster.skein('config create page', cluster.write('page', MARKUP));
  await cluster.skein('alert silence add node=n1 --for 1h --comment', MARKUP);
  await cluster.deploy('broken', { services: { web: { ...SAMPLE, entrypoint: [MARKUP] } } }, '--detach');
  await logIn(page, await cluster.link());
  for (const path of [
    '',
    'timeline',
    'services/shop_web',
    'services/shop_web?tab=logs',
    'nodes',
    'alerts',
    'configs?config=page',
    `services/${encodeURIComponent(MARKUP)}`,
  ]) {
    await visit(page, path);
    await page.reload();
    await expect(page.locator('body'), path).toContainText(MARKUP);
    await expect(page.locator('#injected, b')).toHaveCount(0);
  }
});

test("a service on the master's address receives no credential", async ({ page }) => {
  await logIn(page, await cluster.link());
  await logIn(page, await cluster.skein('console --link', master()));
  const response = await page.goto('http://127.0.0.1:8181/');
  expect(await response?.text()).toContain('shop_web');
  const headers = Object.keys((await response?.request().allHeaders()) ?? {});
  expect(headers).toContain('host');
  expect(headers.filter((name) => ['cookie', 'authorization', 'referer'].includes(name))).toEqual([]);
  expect(await page.evaluate(() => localStorage.length + sessionStorage.length)).toBe(0);
});
