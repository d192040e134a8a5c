/** The page in a real browser, with networks of any size: what a person sees, and what nobody else gets. */
import { mkdirSync } from 'node:fs';
import { get } from 'node:http';
import type { Browser, BrowserContextOptions, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest';
import { EXIT, refuse, TsflannelError } from '../../src/errors.ts';
import { toIp } from '../../src/net/ip.ts';
import type { NetworkView } from '../../src/ui/network-view.ts';
import { serveUi, type UiQueries, type UiServer } from '../../src/ui/server.ts';
import { startBrowser } from './browser.ts';
import { sampleNetwork } from './sample-network.ts';

let browser: Browser;
let server: UiServer;
beforeAll(async () => {
  browser = await startBrowser();
});
afterAll(async () => await browser.close());
afterEach(async () => {
  await Promise.all(browser.contexts().map((context) => context.close()));
  await server[Symbol.asyncDispose]();
});

async function serve(view: () => NetworkView, more: Partial<UiQueries> = {}): Promise<void> {
  const none = async () => ({});
  const questions = { host: none, names: none, why: none, checks: async () => [], ...more };
  server = await serveUi(toIp('127.0.0.1'), 0, { ...questions, view: async () => view() });
}

async function open(options: BrowserContextOptions = {}): Promise<Page> {
  const page = await (await browser.newContext(options)).newPage();
  await page.goto(server.url);
  await page.locator('#hosts button').first().waitFor();
  return page;
}

describe('a person sees', () => {
  test('a healthy network in one line, and a change without reloading', async () => {
    let isTroubled = false;
    await serve(() => sampleNetwork({ hosts: 4, isTroubled }));
    const page = await open();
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

  test('names that are markup as the text that they are', async () => {
    const lastName = '<img src=x onerror="document.title=1">';
    await serve(() => sampleNetwork({ hosts: 3, lastName }));
    const page = await open();
    expect(await page.getByRole('button', { name: lastName }).count()).toBeGreaterThan(0);
    expect(await page.locator('img').count()).toBe(0);
  });

  test('what one host says, why an address is not reached, and what search finds', async () => {
    await serve(() => sampleNetwork({ hosts: 4 }), {
      host: async () => ({ status: null, reason: 'silent', routes: null }),
      why: async (address) => ({ text: `Nobody holds ${address}.`, fix: 'See the leases.' }),
      names: async (text) => ({
        total: 1,
        shown: [{ names: [`${text}-9`], kind: 'container', nodeName: 'host-b', addresses: ['10.5.4.9'] }],
      }),
    });
    const page = await open();
    await page.keyboard.press('Tab'); // the search
    await page.keyboard.type('web');
    await page.getByText('web-9').waitFor();
    await page.getByLabel('Find a host').fill('');
    await page.locator('#hosts button').first().press('Enter');
    await page.getByText('The host does not answer.').waitFor();
    await page.getByLabel('Address', { exact: true }).fill('10.9.9.9');
    await page.getByRole('button', { name: 'Find out' }).press('Enter');
    await page.getByText('Nobody holds 10.9.9.9. See the leases.').waitFor();
    await page.keyboard.press('Escape');
    expect(await page.locator('dialog[open]').count()).toBe(0);
  });

  test('that the agent has gone, and the network again when it is back', async () => {
    const gone = new TsflannelError(refuse('no-agent', EXIT.noAgent, 'No agent runs.', 'Start it.'));
    let isGone = false;
    await serve(() => {
      if (isGone) throw gone;
      return sampleNetwork({ hosts: 3 });
    });
    const page = await open();
    isGone = true;
    await page.getByText('No agent runs. Start it.').waitFor();
    isGone = false;
    await page.getByText('Healthy: 3 hosts').waitFor();
  });

  test('500 hosts in less than 500 kB', async () => {
    const view = sampleNetwork({ hosts: 500, isTroubled: true });
    await serve(() => view);
    let bytes = 0;
    const page = await (await browser.newContext()).newPage();
    page.on('requestfinished', async (request) => {
      bytes += (await request.sizes()).responseBodySize;
    });
    await page.goto(server.url);
    await page.locator('canvas').waitFor();
    expect(await page.locator('#hosts tbody tr').count()).toBe(500);
    expect(bytes).toBeGreaterThan(5_000);
    expect(bytes).toBeLessThan(500_000);
  });
});

describe('nobody else gets anything', () => {
  const answered = async (path: string, headers: Record<string, string> = {}): Promise<number | undefined> =>
    await new Promise((resolve, reject) => {
      const url = new URL(path, server.url);
      get(url, { headers, agent: false }, (response) => resolve(response.resume().statusCode)).on(
        'error',
        reject,
      );
    });

  test('without the secret, from another origin, or through another name', async () => {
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

  test('and the page asks nobody else', async () => {
    await serve(() => sampleNetwork({ hosts: 30 }));
    const page = await (await browser.newContext()).newPage();
    const asked: string[] = [];
    page.on('request', (request) => asked.push(request.url()));
    await page.goto(server.url);
    await page.locator('canvas').waitFor();
    expect(asked.filter((url) => !url.startsWith(server.url))).toEqual([]);
    expect(asked.length).toBeGreaterThan(3);
  });
});

/** `npm run pictures` makes the picture of the README, and more to look at when the page changes. */
const pictures = process.env['TSFLANNEL_PICTURES'];
if (pictures !== undefined)
  test.each([6, 40, 500])('pictures of %i hosts', async (hosts) => {
    mkdirSync(pictures, { recursive: true });
    const view = sampleNetwork({ hosts, isTroubled: true });
    await serve(() => view);
    for (const colorScheme of ['light', 'dark'] as const)
      for (const width of [1280, 400]) {
        const page = await open({ colorScheme, viewport: { width, height: 860 } });
        await page.screenshot({ path: `${pictures}/${hosts}-${colorScheme}-${width}.png` });
      }
  });
