/** What `connections`, `doctor` and the web UI say when a server or a host returns, and when the UI's own host is cut off. */
import type { Browser, Page } from 'playwright-core';
import { afterAll, expect, test } from 'vitest';
import type { Connection } from '../../src/api/applications.ts';
import { openUi } from '../support/browser.ts';
import { run } from '../support/command.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** Far less than the minute for which a failure stays listed without a success. */
const CLEARS_MS = 25_000;
/** Listens at `::` after five seconds. */
const SLOW_SERVER = ['sh', '-c', 'sleep 5; exec nc -ll -p 80 -e cat'];

let host: Named<GuideHost>;
let browser: Browser | undefined;
let page: Page;
let switchNetns: string;
afterAll(() => browser?.close());

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER);
  switchNetns = `${lab.prefix}-near`;
  await host('a').shell('tsflannel network create shop --timeout 60s');
  await host('b').engine.runContainer('db', ['--network', 'shop'], SLOW_SERVER);
  await until('db has a name', async () => (await host('a').agent.ask('names', { name: 'db' })).length > 0);
  const clients = { short: 'nc -w 1 db 80 </dev/null', pooled: 'nc db 80 <>/tmp/idle' };
  for (const [name, connect] of Object.entries(clients)) {
    const loop = `mkdir -p /tmp; mkfifo /tmp/idle; while :; do ${connect}; sleep 1; done`;
    await host('a').engine.runContainer(name, ['--network', 'shop'], ['sh', '-c', loop]);
  }
  ({ browser, page } = await openUi(host('a').agent));
  await summaryBecomes('Healthy');
});

function summaryBecomes(text: string, timeoutMs?: number): Promise<unknown> {
  return becomes('the summary', () => page.locator('#summary').textContent(), text, timeoutMs);
}

async function clientsWith(outcome: Connection['outcome']): Promise<readonly (string | null)[]> {
  const { connections } = await host('a').agent.ask('applications', { withConnections: true });
  return connections.filter((each) => each.outcome === outcome).map(({ client }) => client.name);
}

// This comes first, because a restarted agent forgets which of the last minute's failures have ended.
test("doctor without the page's agent names that host, with one start command", async () => {
  await page.goto(new URL('#/hosts?host=b', page.url()).href);
  await host('a').agent.stop();
  await page.getByRole('button', { name: 'Run doctor' }).click();
  await page.locator('.checks').getByText('The agent on a, which serves this page').waitFor();
  expect(await page.locator('aside').getByText('Start it').allTextContents()).toEqual([
    expect.stringMatching(/^Start it with "[^"]+"\.$/),
  ]);
  await host('a').agent.agent();
  await summaryBecomes('Healthy');
  expect(await page.locator('.checks .outdated').count()).toBe(1);
  await page.goto(new URL('#/applications', page.url()).href);
});

test("a restarted server's refusals end with each client's first success", async () => {
  await host('b').shell('docker restart -t 0 db');
  await becomes('the refused clients', () => clientsWith('refused'), ['pooled', 'short']);
  await becomes('the refused clients', () => clientsWith('refused'), [], CLEARS_MS);
  await summaryBecomes('Healthy', CLEARS_MS);
});

test("the missing replies of a host end with the client's first success after its return", async () => {
  const { host: server } = host('b').agent;
  const texts = await page.evaluateHandle(() => {
    const seen = new Set<string>();
    const record = (): void => void seen.add(document.querySelector('.alerts')?.textContent ?? '');
    new MutationObserver(record).observe(document.body, {
      subtree: true,
      childList: true,
      characterData: true,
    });
    return seen;
  });
  await server.ip('link set eth0 down');
  await becomes('the clients without a reply', () => clientsWith('no-reply'), ['short']);
  await page.getByText('b is unreachable', { exact: true }).waitFor();
  expect(await texts.evaluate((seen) => [...seen].join('\n'))).not.toMatch(/stay connected|still works/);
  await server.ip('link set eth0 up');
  await becomes('the clients without a reply', () => clientsWith('no-reply'), [], CLEARS_MS);
  await summaryBecomes('Healthy');
});

test("connections stay solid while only the server's agent is stopped", async () => {
  await host('b').agent.stop();
  await page.getByText('Running containers there stay connected.').waitFor();
  await page.locator('.node.gone').waitFor();
  expect(await page.locator('.flow.good').count()).toBe(2);
  await host('b').agent.agent();
  await summaryBecomes('Healthy');
});

async function blamesItself(words: RegExp): Promise<void> {
  await page.goto(new URL('#/applications?host=a', page.url()).href);
  await passes('doctor, connections and the web UI blame host a', async () => {
    const { agent } = host('a');
    const [first] = (await agent.cli(['doctor'])).stdout.split('\n\n');
    expect(first).toMatch(words);
    expect((await agent.cli(['connections'])).stdout).toContain('This host reaches no other.');
    expect(await page.locator('.alert h2').allTextContents()).toEqual([
      'This host, a, reaches no other host',
    ]);
    expect(await page.locator('#summary').textContent()).toBe('This host is cut off');
    const notes = await page.locator('aside .note').allTextContents();
    expect(notes[0]).toMatch(new RegExp(`${words.source}|First check the network connection of this host`));
    expect(notes.join()).not.toContain('recover');
  });
}

test.each([
  ['drops its packets', 'nomaster', 'master br0', /Host a reaches none of the 2 other hosts/],
  ['is off', 'down', 'up', /Interface eth0 of a is down/],
])('a host whose switch port %s blames itself first', async (_, cut, restore, words) => {
  const setPort = (state: string): Promise<string> =>
    run(['ip', '-n', switchNetns, 'link', 'set', 'a-eth0', ...state.split(' ')]);
  await setPort(cut);
  await blamesItself(words);
  await setPort(restore);
  await summaryBecomes('Healthy');
});

test("a failing connection's details show that it works once its server runs", async () => {
  await host('b').shell('docker stop -t 0 db');
  await page
    .getByRole('link', { name: /^Why\?/ })
    .first()
    .click();
  await page.locator('.why .note.bad').waitFor();
  await host('b').shell('docker start db');
  await page.locator('aside dd').getByText('established', { exact: true }).waitFor();
  await page.locator('.why .note.good').waitFor();
  await summaryBecomes('Healthy');
});

test('a result of why turns grey when the policy of its network changes', async () => {
  await page.getByRole('button', { name: 'Run why' }).click();
  await page.locator('.why > div:not(.outdated) .note.good').waitFor();
  await host('a').shell('tsflannel network update shop --policy audit');
  await page.locator('.why .outdated').waitFor();
  await host('a').shell('tsflannel network update shop --policy open');
  await page.getByRole('link', { name: 'Close' }).click();
});

test('a host whose interface is down blames itself first', async () => {
  await host('a').agent.host.ip('link set eth0 down');
  await blamesItself(/eth0/);
});
