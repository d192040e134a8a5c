/**
 * `tsflannel ui` on a real network: what happens to hosts, paths, leases and containers is on the web UI without
 * reloading.
 */
import { chmodSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Browser, Page } from 'playwright-core';
import { afterAll, expect, test } from 'vitest';
import { Agent } from '../lab/agent.ts';
import { fourHosts, type Hosts, routed } from '../lab/cluster.ts';
import { useLab } from '../lab/use-lab.ts';
import { FakeEngine } from '../support/fake-engine.ts';
import { startBrowser } from './browser.ts';

const NETWORK = { Id: 'n'.repeat(64), Name: 'bridge', Driver: 'bridge' };

let hosts: Hosts;
let agents: readonly Agent[];
let engine: FakeEngine;
let browser: Browser;
let page: Page;
afterAll(async () => {
  await browser?.close();
  await engine?.[Symbol.asyncDispose]();
});

useLab(async (lab) => {
  hosts = await fourHosts(lab);
  const { a, b, c } = hosts;
  engine = await FakeEngine.start();
  engine.networks = [NETWORK];
  const first = new Agent(a, undefined, { DOCKER_HOST: `unix://${engine.socket}` });
  agents = [first, new Agent(b), new Agent(c)];
  const { token } = await first.init();
  for (const agent of agents.slice(1)) await agent.join(token, [a.address]);
  // The web UI is served on the loopback of host a, so Chromium has to run in that host's namespace.
  const chromium = join(a.directory, 'chromium');
  writeFileSync(chromium, `#!/bin/sh\nexec ip netns exec ${a.netns} /usr/bin/chromium "$@"\n`);
  chmodSync(chromium, 0o755);
  [browser] = await Promise.all([startBrowser(chromium), routed(agents)]);
  const program = a.start(first.commandLine(['ui', '--json']), { env: first.env });
  const { url }: { readonly url: string } = JSON.parse(await program.line(/"url"/));
  page = await browser.newPage();
  page.setDefaultTimeout(0); // the time limit is that of the test
  await page.goto(url);
});

test('the web UI shows three hosts with direct paths', async () => {
  await page.getByText(/^Healthy: 3 hosts/).waitFor();
  await expect.poll(() => page.locator('line.direct').count(), { timeout: 30_000 }).toBe(6);
});

test('the web UI asks why about a host name and a port', async () => {
  const answer = await page.evaluate(async () => await (await fetch('why?q=a:1')).text());
  expect(answer).toContain('TCP port 1');
});

test('the web UI shows a newly started container', async () => {
  const address = agents[0]?.subnet.replace(/0\/24$/, '2') ?? '';
  engine.containers.push({ Id: 'web', Names: ['/web'], networks: [NETWORK.Id], address });
  engine.emit({ Type: 'container', Action: 'start' });
  await page.locator('#names').getByText(address).waitFor();
});

test('the web UI shows a subnet that is reserved for another host', async () => {
  await agents[0]?.json(['lease', 'reserve', '10.5.200.0/24', 'b']);
  await page.locator('#pool').getByText('10.5.200.0/24').waitFor();
});

test('the web UI shows a switch that drops container packets, and an unreachable host', async () => {
  const chain = '{ type filter hook forward priority 0; }';
  const drop = `add rule bridge faults forward ip daddr ${agents[2]?.subnet} drop`;
  await hosts.near.run(['nft', '-f', '-'], {
    input: `add table bridge faults\nadd chain bridge faults forward ${chain}\n${drop}\n`,
  });
  await expect.poll(() => page.locator('line.tunnel').count(), { timeout: 30_000 }).toBeGreaterThan(0);
  await agents[2]?.kill();
  await page.locator('#hosts').getByText('no answer').waitFor();
});
