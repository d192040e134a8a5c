/** The web UI in a real browser, with sample networks of any size: what a person sees, and which requests are refused. */
import { mkdirSync } from 'node:fs';
import { get } from 'node:http';
import type { Browser, Page, Request } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { EXIT, TsflannelError, userError } from '../../src/lib/errors.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import type { NetworkView } from '../../src/ui/network-view.ts';
import { serveUi, type UiQueries, type UiServer } from '../../src/ui/server.ts';
import { startBrowser } from './browser.ts';
import { sampleNetwork } from './sample-network.ts';

let browser: Browser;
/** All tests share one tab, because a new one costs Chromium more than a test does. */
let page: Page;
let server: UiServer;
beforeAll(async () => {
  browser = await startBrowser();
  page = await browser.newPage();
});
afterAll(() => browser.close());
afterEach(() => server.close());

async function serve(view: () => NetworkView, more: Partial<UiQueries> = {}): Promise<void> {
  const none = async () => ({});
  const questions = { host: none, names: none, why: none, checks: async () => [], ...more };
  server = await serveUi(toIp('127.0.0.1'), 0, { ...questions, view: async () => view() });
}

async function open(): Promise<void> {
  await page.goto(server.url);
  await page.locator('#hosts button').first().waitFor();
}

describe('the web UI', () => {
  test('summarises a healthy network in one line, and updates without a reload', async () => {
    let isTroubled = false;
    await serve(() => sampleNetwork({ hosts: 4, isTroubled }));
    await open();
    expect(await page.locator('#summary').textContent()).toMatch(
      /^Healthy: 4 hosts, 3 voters, leader host-a/,
    );
    expect(await page.locator('article').count()).toBe(0);
    expect(await page.locator('line.direct').count()).toBe(6);
    isTroubled = true;
    await page.getByText('No path to host-b carries packets').waitFor();
    expect(await page.locator('line.down').count()).toBeGreaterThan(0);
    expect(await page.title()).toMatch(/^! /);
  });

  test('shows names that contain markup as plain text', async () => {
    const lastName = '<img src=x onerror="document.title=1">';
    await serve(() => sampleNetwork({ hosts: 3, lastName }));
    await open();
    expect(await page.getByRole('button', { name: lastName }).count()).toBeGreaterThan(0);
    expect(await page.locator('img').count()).toBe(0);
  });

  test("shows a host's details, why an address is unreachable, and search results", async () => {
    await serve(() => sampleNetwork({ hosts: 4 }), {
      host: async () => ({ status: null, reason: 'silent', routes: null }),
      why: async (address) => ({ text: `Nobody holds ${address}.`, fix: 'See the leases.' }),
      names: async (text) => ({
        total: 1,
        shown: [{ names: [`${text}-9`], kind: 'container', nodeName: 'host-b', addresses: ['10.5.4.9'] }],
      }),
    });
    await open();
    await page.keyboard.press('Tab'); // the search
    await page.keyboard.type('web');
    await page.getByText('web-9').waitFor();
    await page.getByLabel('Find a host').fill('');
    await page.locator('#hosts button').first().press('Enter');
    await page.getByText('The host is not responding.').waitFor();
    await page.getByLabel('Address', { exact: true }).fill('10.9.9.9');
    await page.getByRole('button', { name: 'Find out' }).press('Enter');
    await page.getByText('Nobody holds 10.9.9.9. See the leases.').waitFor();
    await page.keyboard.press('Escape');
    expect(await page.locator('dialog[open]').count()).toBe(0);
  });

  test('shows that the agent has stopped, and recovers when it returns', async () => {
    const gone = new TsflannelError(userError('no-agent', EXIT.noAgent, 'No agent runs.', 'Start it.'));
    let isGone = false;
    await serve(() => {
      if (isGone) throw gone;
      return sampleNetwork({ hosts: 3 });
    });
    await open();
    isGone = true;
    await page.getByText('No agent runs. Start it.').waitFor();
    isGone = false;
    await page.getByText('Healthy: 3 hosts').waitFor();
  });

  test('loads 500 hosts in less than 500 kB, with no third-party requests', async () => {
    const view = sampleNetwork({ hosts: 500, isTroubled: true });
    await serve(() => view);
    await page.goto('about:blank'); // ends the requests of the test before
    const requests: Request[] = [];
    page.on('request', (request) => requests.push(request));
    await open();
    await page.locator('canvas').waitFor();
    expect(await page.locator('#hosts tbody tr').count()).toBe(500);
    expect(requests.filter((request) => !request.url().startsWith(server.url))).toEqual([]);
    // The request for the next view stays open until the view changes.
    const complete = requests.filter((request) => !/after=./.test(request.url()));
    const sizes = await Promise.all(complete.map((request) => request.sizes()));
    const bytes = sizes.reduce((sum, { responseBodySize }) => sum + responseBodySize, 0);
    expect(complete.length).toBeGreaterThan(3);
    expect(bytes).toBeGreaterThan(5_000);
    expect(bytes).toBeLessThan(500_000);
  });
});

describe('web UI access control', () => {
  const answered = async (path: string, headers: Record<string, string> = {}): Promise<number | undefined> =>
    await new Promise((resolve, reject) => {
      const url = new URL(path, server.url);
      get(url, { headers, agent: false }, (response) => resolve(response.resume().statusCode)).on(
        'error',
        reject,
      );
    });

  test('rejects requests without the secret, from another origin, or with another host name', async () => {
    await serve(() => sampleNetwork({ hosts: 3 }));
    const { host } = new URL(server.url);
    expect(await answered('view')).toBe(200);
    expect(await answered('view', { origin: `http://${host}` })).toBe(200);
    expect(await answered('/')).toBe(404);
    expect(await answered('/wrong/view')).toBe(404);
    expect(await answered(`${server.url}/`)).toBe(404);
    expect(await answered('view', { origin: 'http://elsewhere.example' })).toBe(404);
    expect(await answered('view', { 'sec-fetch-site': 'cross-site' })).toBe(404);
    expect(await answered('view', { host: 'elsewhere.example' })).toBe(404);
  });
});

/** `npm run pictures` makes the picture of the README (healthy-light-1280.png), and more to look at when the web UI changes. */
const pictures = process.env['TSFLANNEL_PICTURES'];
if (pictures !== undefined)
  test.each([
    ['healthy', 6, false],
    ['small', 6, true],
    ['medium', 40, true],
    ['large', 500, true],
  ])('takes pictures of the web UI with a %s network', async (name, hosts, isTroubled) => {
    mkdirSync(pictures, { recursive: true });
    const view = sampleNetwork({ hosts, isTroubled });
    await serve(() => view);
    for (const colorScheme of ['light', 'dark'] as const)
      for (const width of [1280, 400]) {
        await page.emulateMedia({ colorScheme });
        await page.setViewportSize({ width, height: 860 });
        await open();
        await page.screenshot({ path: `${pictures}/${name}-${colorScheme}-${width}.png` });
      }
  });
