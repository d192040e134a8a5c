/** Five outages of a live application on three hosts, as `why`, `connections` and the web UI name them, at first and minutes later. */
import { setTimeout as delay } from 'node:timers/promises';
import type { Browser, Page } from 'playwright-core';
import { afterAll, expect, test } from 'vitest';
import { openUi } from '../support/browser.ts';
import { composeHosts, type GuideHost, ROUTER } from '../support/docker/compose-guide.ts';
import { ENGINES } from '../support/docker/docker-engine.ts';
import { passes, until } from '../support/eventually.ts';
import type { Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

/** Longer than failed connections and their conntrack entries are remembered. */
const LATER_MS = 180_000;
const LISTEN = ['nc', '-ll', '-p', '80', '-e', 'true'];
/** For each target of the client, the verdict of `why` and the words of the other two. */
const OUTAGES = {
  'db:80': ['container-stopped', /db on b exited with code 137/],
  'loop:80': ['container-restarting', /loop on b is in a crash loop/],
  'cache:81': ['port-closed', /cache on b is running, but did not listen on TCP port 81/],
  'astray:80': [
    'networks-isolated',
    /For api on network shop, [^.]+\. astray on b has that name, but is on network blog/,
  ],
  'far:80': ['peer-silent', /c(, which| \(\S+\)) is not responding/],
} as const;

let host: Named<GuideHost>;
let browser: Browser | undefined;
let page: Page;
afterAll(() => browser?.close());

useLab(async (lab) => {
  host = await composeHosts(lab, ENGINES.at(-1), ROUTER);
  for (const name of ['shop', 'blog'])
    await host('a').shell(`tsflannel network create ${name} --timeout 60s`);
  for (const name of ['db', 'cache'])
    await host('b').engine.runContainer(name, ['--network', 'shop'], LISTEN);
  await host('b').engine.runContainer('astray', ['--network', 'blog'], LISTEN);
  await host('c').engine.runContainer('far', ['--network', 'shop'], LISTEN);
  await until('far has a name', async () => (await host('a').agent.ask('names', { name: 'far' })).length > 0);
  const connect = Object.keys(OUTAGES).map(
    (target) => `while :; do nc -w 1 ${target.replace(':', ' ')} </dev/null; sleep 1; done &`,
  );
  await host('a').engine.runContainer(
    'api',
    ['--network', 'shop'],
    ['sh', '-c', `${connect.join(' ')} wait`],
  );
  ({ browser, page } = await openUi(host('a').agent));
});

function namesAll(): Promise<void> {
  return passes('all five are named', async () => {
    const connections = (await host('a').agent.cli(['connections'])).stdout.replace(/\s+/g, ' ');
    const alerts = await page.getByLabel('Problems').textContent();
    for (const [target, [code, words]] of Object.entries(OUTAGES)) {
      expect(connections).toMatch(words);
      expect(alerts).toMatch(words);
      const { stdout } = await host('b').agent.cli(['why', target, '--from', 'api', '--json']);
      expect([target, JSON.parse(stdout).conclusion.code]).toEqual([target, code]);
    }
  });
}

test('a killed database, a crash loop, a wrong port, a wrong network and a dead host are named', async () => {
  await host('b').shell(
    'docker kill db; docker run -d --name loop --network shop --restart always busybox sh -c "exit 3"',
  );
  await host('c').agent.host.ip('link set eth0 down');
  await namesAll();
});

test('they are still named three minutes later', { timeout: 2 * LATER_MS }, async () => {
  await delay(LATER_MS);
  await namesAll();
});
