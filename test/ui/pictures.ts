/**
 * `npm run pictures` makes docs/ui.png. `npm run pictures all` instead writes pictures of every kind of screen to
 * dist/pictures, in light, dark and at the width of a phone, to look at after a change of the web UI.
 */
import type { Applications } from '../../src/api/applications.ts';
import { startBrowser } from '../support/browser.ts';
import {
  applicationsOf,
  connection,
  container,
  sampleHomeServer,
  sampleShops,
} from './sample-applications.ts';
import { type SampleOptions, sampleNetwork } from './sample-network.ts';
import { samplePlatform } from './sample-platform.ts';
import { serveSample } from './sample-server.ts';

interface Scene {
  readonly network: SampleOptions;
  readonly applications: Applications;
  /** The fragment of the URL. */
  readonly route?: string;
}

const shops = (network: SampleOptions, size = {}): Scene => ({
  network,
  applications: sampleShops({ ...network, ...size }),
});
const [web, db] = [container('blog', 'web', 0), container('blog', 'db', 1)];
const healthy = shops({ hosts: 4 });
const troubled = shops({ hosts: 6, isTroubled: true });
const large = shops({ hosts: 50, isTroubled: true }, { shops: 42, scale: 4 });

const SCENES: Readonly<Record<string, Scene>> = {
  empty: { network: { hosts: 1 }, applications: applicationsOf([]) },
  small: {
    network: { hosts: 3 },
    applications: applicationsOf([web, db, container('blog', 'backup', 2)], [connection(web, db, 5432)]),
  },
  eight: { network: { hosts: 3 }, applications: sampleHomeServer() },
  'eight-failing': { network: { hosts: 3 }, applications: sampleHomeServer('photos') },
  healthy,
  troubled,
  large,
  platform: { network: { hosts: 3 }, applications: samplePlatform('healthy') },
  'killed-db': { network: { hosts: 3 }, applications: samplePlatform('killed db') },
  'dead-host': { network: { hosts: 3, isTroubled: true }, applications: samplePlatform('dead host') },
  container: { ...healthy, route: '#/applications?container=host-b/shop-web-1' },
  why: { ...troubled, route: '#/applications?flow=telemetry/grafana+shop/db+5432+dropped' },
  nat: { ...shops({ hosts: 5, hasNat: true }), route: '#/hosts' },
  host: { ...troubled, route: '#/hosts?host=host-a' },
  'large-hosts': { ...large, route: '#/hosts' },
};

const browser = await startBrowser();
const page = await browser.newPage({ deviceScaleFactor: process.argv.includes('all') ? 1 : 1.5 });

async function take(scene: Scene, colorScheme: 'light' | 'dark', width: number, path: string): Promise<void> {
  const view = sampleNetwork(scene.network);
  await using server = await serveSample({
    view: async () => view,
    applications: async () => scene.applications,
  });
  await page.emulateMedia({ colorScheme, reducedMotion: 'reduce' });
  await page.setViewportSize({ width, height: 870 });
  await page.goto(`${server.url}${scene.route ?? ''}`);
  await page.locator('.card').first().waitFor();
  if (scene.route?.includes('?')) await page.locator('aside :is(.note, td:text("ms"))').first().waitFor();
  await page.screenshot({ path, fullPage: process.argv.includes('all') });
}

if (process.argv.includes('all'))
  for (const [name, scene] of Object.entries(SCENES)) {
    await take(scene, 'light', 1280, `dist/pictures/${name}-light.png`);
    await take(scene, 'dark', 1280, `dist/pictures/${name}-dark.png`);
    await take(scene, 'light', 390, `dist/pictures/${name}-phone.png`);
  }
else await take({ ...healthy, route: '#/applications' }, 'light', 1280, 'docs/ui.png');
await browser.close();
