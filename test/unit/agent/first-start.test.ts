/**
 * `init` and `join` that are killed after any change on the disk: the same command continues, and costs one member and one
 * lease. Whole agents on loopback, without a kernel to program.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import type { InitReady, Ready, Running, StartOptions } from '../../../src/agent/control/local-api.ts';
import { launcher } from '../../../src/agent/launcher.ts';
import { lockDirectory } from '../../../src/agent/membership/data-directory.ts';
import type { HostResources } from '../../../src/agent/membership/host-resources.ts';
import { resolveAgentOptions } from '../../../src/config/agent-options.ts';
import { FULL_PROTECTION } from '../../../src/dataplane/firewall/firewall.ts';
import { createLog } from '../../../src/lib/log.ts';
import { type Ip, toIp } from '../../../src/lib/net/ip.ts';
import { withChanges } from '../../support/dying-disk.ts';
import { FakeKernel } from '../../support/fake-kernel.ts';
import { freePort } from '../../support/free-port.ts';
import { configOf } from '../cluster/state/samples.ts';

vi.mock('node:fs/promises', async (load) => (await import('../../support/dying-disk.ts')).dyingDisk(load));
vi.mock('../../../src/agent/membership/host-resources.ts', () => ({ openHostResources: fakeHostResources }));
vi.mock('../../../src/agent/host-checks.ts', () => ({
  HostChecks: class {
    problems = [];
    check(): void {}
    async close(): Promise<void> {}
  },
}));
vi.mock('../../../src/services/dns/name-service.ts', () => ({
  NameService: class {
    problems = [];
    update(): void {}
    retryQueries(): void {}
    recordSenders(): void {}
    async flush(): Promise<void> {}
    async close(): Promise<void> {}
  },
}));
vi.mock('../../../src/services/addresses/balancer.ts', () => ({
  Balancer: class {
    problems = [];
    update(): void {}
    async flush(): Promise<void> {}
    async [Symbol.asyncDispose](): Promise<void> {}
  },
}));
vi.mock('../../../src/services/policy/enforcer.ts', () => ({
  Enforcer: class {
    problems = [];
    update(): void {}
    async [Symbol.asyncDispose](): Promise<void> {}
  },
}));
vi.mock('../../../src/services/ports/forwarder.ts', () => ({
  Forwarder: class {
    problems = [];
    update(): void {}
    followTunnel(): void {}
    async flush(): Promise<void> {}
    async [Symbol.asyncDispose](): Promise<void> {}
  },
}));
vi.mock('../../../src/agent/host-egress.ts', () => ({
  startEgressKeeper: () => ({ wake: () => undefined, close: () => undefined }),
}));
vi.stubEnv('DOCKER_HOST', 'unix:///nonexistent/docker.sock');

const log = Object.assign(
  createLog({ level: 'error', format: 'json', colours: false }, { write: () => true }),
  {
    level: 'error' as const,
  },
);

async function fakeHostResources(start: StartOptions): Promise<HostResources> {
  const lock = await lockDirectory(start.dataDir);
  const resolved = resolveAgentOptions({ flags: start.flags, stored: {}, hostName: 'host' });
  if (!resolved.ok) throw new Error(resolved.refusal.text);
  const { options } = resolved;
  const [address] = [options.publicIp];
  const selection = {
    host: { iface: 'lo', index: 1, address, address6: null, mtu: 1500 },
    ...{ publicIp: address, publicIpv6: null },
  };
  const kernel = new FakeKernel();
  const parts = {
    ...{ start, options, kernel, disqualification: new AbortController() },
    watcher: {
      ...{ selection, refusal: null, missing: [], addresses: new Set([address]) },
      ...{ require: () => selection, requireAll: () => undefined, setFamilies: () => undefined },
      ...{ bridgesOn: () => [], onChange: () => undefined, setHasPeers: () => undefined },
    },
    firewall: {
      ...{ problems: [], onChange: () => () => undefined, check: async () => undefined },
      ...{ apply: async () => false, carried: () => null, remove: async () => undefined },
      protection: FULL_PROTECTION,
    },
    resolvers: { follow: () => undefined, wake: () => undefined },
    previous: { of: () => [] },
    lastLease: null,
    saveOptions: async () => undefined,
    [Symbol.asyncDispose]: () => lock[Symbol.asyncDispose](),
  };
  return parts as unknown as HostResources;
}

/** A host of its own: its directories, and the options that it starts with. */
async function host(n: number): Promise<StartOptions & { readonly address: Ip; readonly port: number }> {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-start-'));
  onTestFinished(() => rmSync(directory, { recursive: true, force: true }));
  const port = await freePort();
  const address = toIp(`127.0.0.${n}`);
  const given = {
    ...{ name: [`host-${n}`], port: [`${port}`], 'public-ip': [address] },
    'subnet-file': [join(directory, 'subnet.env')],
  };
  return {
    dataDir: directory,
    runDir: directory,
    flags: given,
    timeoutMs: 20_000,
    log,
    address,
    port,
  } as never;
}

const network = configOf('{"Network":"10.5.0.0/16","Backend":{"Type":"alloc"}}');
const init = (options: StartOptions): Promise<Running<InitReady>> =>
  launcher.init({ ...options, peers: [], network, flannelHosts: [] });

/** Starts an agent and stops it when it is ready, or dead. Resolves with what the user has seen before. */
async function startAndStop<R extends Ready>(
  start: () => Promise<Running<R>>,
  died: Promise<void>,
): Promise<R | undefined> {
  const running = await start();
  const seen = await Promise.race([running.ready, died]);
  await running.stop();
  return seen ?? undefined;
}

test('an init that is killed after any step is resumed by the same command', async () => {
  for (let changes = 0, isWhole = false; !isWhole; changes++) {
    const a = await host(1);
    let seen: InitReady | undefined;
    isWhole = await withChanges(changes, async (died) => {
      seen = await startAndStop(() => init(a), died);
    });
    if (seen !== undefined) continue;
    const running = await init(a);
    expect([changes, (await running.ready).token]).toEqual([changes, expect.stringMatching(/^tsf1\./)]);
    await running.stop();
  }
}, 300_000);

test('a join that is killed after any step is resumed by the same command, and uses only one lease', async () => {
  const a = await host(1);
  const first = await init(a);
  onTestFinished(() => first.stop());
  const { token } = await first.ready;
  const contacts = [{ ip: a.address, port: a.port }];
  for (let changes = 0, isWhole = false; !isWhole; changes++) {
    const b = await host(2 + changes);
    const joins = () => launcher.join({ ...b, token, contacts, role: null, subnets: [] });
    isWhole = await withChanges(changes, (died) => startAndStop(joins, died));
    const running = await joins();
    // The subnets are given out in turn, so one too many would show in the next.
    expect((await running.ready).lease?.subnet).toBe(`10.5.${2 + changes}.0/24`);
    await running.stop();
  }
}, 300_000);
