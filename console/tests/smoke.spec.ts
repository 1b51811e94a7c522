// One pass through every kind of call: the page, a login, the watch, a plan, a write, logs and a terminal.
import { expect } from '@playwright/test';
import { SAMPLE, act, button, logIn, region, test, useCluster, visit, why } from './harness/browser';

const cluster = useCluster({});

test('a user finds a reason, scales a service, reads its logs and opens a terminal', async ({ page }) => {
  await logIn(page, await cluster.link());
  const files = await page.evaluate(() =>
    performance
      .getEntries()
      .filter((entry) => entry instanceof PerformanceResourceTiming)
      .filter(({ initiatorType }) => initiatorType !== 'fetch')
      .map(({ transferSize }) => transferSize),
  );
  const transferred = files.reduce((total, size) => total + size);
  console.log(`first load: ${transferred} bytes`);
  expect(transferred).toBeGreaterThan(10_000);
  expect(transferred).toBeLessThanOrEqual(140_000);
  await expect(region(page, 'Stacks')).toContainText('skein compose up');

  const misplaced = { ...SAMPLE, deploy: { placement: { constraints: ['node.labels.zone == z'] } } };
  await cluster.deploy('shop', { services: { web: SAMPLE, misplaced } }, '--detach');
  await why(region(page, 'Needs attention'), 'shop_misplaced').click();
  await expect(region(page, 'Why shop_misplaced.1 has no node')).toContainText(/zone == z.*excludes 1 node/s);

  await visit(page, 'services/shop_web');
  await expect(why(page, 'shop_web: Healthy')).toBeVisible();
  await act(page, 'Scale', 'shop_web', 'skein service scale shop_web=2', /shop_web.2\s*Created\s*n1/, {
    Instances: '2',
  });
  await expect(why(page, 'shop_web.2: Ready')).toBeVisible();

  await page.getByRole('link', { name: 'Logs of shop_web.2' }).click();
  await expect(page.getByRole('log')).toContainText('listening on');

  await page.getByRole('link', { name: 'Terminal', exact: true }).click();
  // The terminal takes the focus once it has loaded. Its default command fails, because the image has no shell.
  await expect(region(page, 'Terminal')).toContainText('executable file not found');
  await page.getByLabel('Command').fill('/skein-sample say hello world');
  await button(page, 'Run').click();
  await expect(region(page, 'Terminal')).toContainText(/hello.*Exited with code 0/s);
});
