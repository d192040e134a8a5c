/**
 * While a member lacks its routes, its containers' packets for remote containers stay off the default route. The router
 * has the remote container's addresses too, as a machine in an overlapping range would, so it gets whatever leaks.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { guessLocalBridges } from '../../../src/dataplane/firewall/rules/main/local-bridges.ts';
import { BootFilters } from '../../../src/dataplane/firewall/standby/boot-filters.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { type Agent, executable } from '../../support/lab/agent.ts';
import { addIpv6, configFile, DUAL_STACK, fourHosts, startCluster } from '../../support/lab/cluster.ts';
import type { Container } from '../../support/lab/lab.ts';
import type { Namespace } from '../../support/lab/namespace.ts';
import { arrives, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { unpackReleasedBuild } from '../../support/releases/build.ts';
import { OLDEST_SUPPORTED } from '../../support/releases/releases.ts';
import { execArguments, parseUnit } from '../../support/unit-file.ts';

let b: Agent;
let router: Namespace;
let local: Container;
let remote: Container;
let onOtherBridge: Container;
let saidByDown: string;

useLab(async (lab) => {
  const hosts = await fourHosts(lab);
  await addIpv6(hosts);
  const cluster = await startCluster([hosts.a, hosts.b], ['--config', configFile(hosts.a, DUAL_STACK)]);
  [b, router] = [cluster.agent('b'), hosts.router];
  [remote, local] = await Promise.all([cluster.agent('a').container(lab), b.container(lab)]);
  const privateBridge = { address: '172.30.0.2/24', gateway: '172.30.0.1/24', bridge: 'shop0' };
  onOtherBridge = await lab.container('shop', hosts.b, { ...privateBridge, hasRuntimePort: true });
  await router.configure(remote.addresses.map((address) => `address add ${address} dev lo`));
  await Promise.all([router, remote, local].map((each) => listen(each)));
  await b.letOut();
});

/** For each address of the remote container, whether the local container's datagram to it reaches the router. */
function leaks(isExpected: boolean): Promise<readonly boolean[]> {
  return Promise.all(
    remote.addresses.map((destination) => arrives({ from: local, to: router, destination }, isExpected)),
  );
}

async function expectContainersTalk(): Promise<void> {
  for (const [at, address] of remote.addresses.entries())
    expect(await seenAs(local, address)).toBe(local.addresses[at]);
}

test('after down, no container sends to the router what is meant for a remote container', async () => {
  await expectContainersTalk();
  saidByDown = (await b.cli(['down'])).stdout;

  expect(await leaks(false)).toEqual([false, false]);
  const fromOtherBridge = { from: onOtherBridge, to: router };
  expect(await arrives({ ...fromOtherBridge, destination: remote.address }, false)).toBe(false);
  expect(await arrives({ ...fromOtherBridge, destination: '10.99.1.1' }, true)).toBe(true);
});

test("the host's own connections and all replies reach a machine in that range", async () => {
  expect(await seenAs(b.host, remote.address)).toBe(b.host.address);

  const publish = `-t nat -A PREROUTING -p tcp --dport 80 -j DNAT --to-destination ${local.address}:${PORT}`;
  await b.host.run(['iptables', ...publish.split(' ')]);
  expect(await seenAs(router, b.host.address, 80, remote.address)).toBe(remote.address);
});

test('the step that down prints lets containers reach that machine', async () => {
  const [, step = ''] = /run "(nft delete table ip tsflannel-traffic.*?)"/.exec(saidByDown) ?? [];
  await b.host.run(['sh', '-ec', step]);
  expect(await leaks(true)).toEqual([true, true]);
});

test(`an agent of this build, and one of ${OLDEST_SUPPORTED}, ends the filter`, async () => {
  await using release = await unpackReleasedBuild(OLDEST_SUPPORTED);
  for (const program of [executable(), release.executable]) {
    await b.json(['down']);
    expect(await leaks(false)).toEqual([false, false]);
    b.executable = program;
    await b.agent();
    await expectContainersTalk();
    await b.stop();
    b.executable = executable();
  }
});

test('the drop-in loads the filter only on a member that lacks its routes', async () => {
  const { host } = b;
  mkdirSync(join(host.directory, 'etc/systemd/system'), { recursive: true });
  writeFileSync(join(host.directory, 'etc/systemd/system/docker.service'), '[Service]\n');
  const bootFilters = new BootFilters(host.directory);
  await bootFilters.sync('departure', {
    ranges: [toCidr('10.5.0.0/16'), toCidr('fd05::/48')],
    bridges: guessLocalBridges([]),
  });
  const beforeDocker = async (): Promise<void> => {
    for (const { key, value } of parseUnit(readFileSync(bootFilters.path('departure'), 'utf8')))
      if (key === 'ExecStartPre') await host.run(execArguments(value.slice(1)));
  };

  await beforeDocker();
  await expectContainersTalk();

  await b.json(['down']);
  await host.run(['nft', 'flush', 'ruleset']);
  expect(await leaks(true)).toEqual([true, true]);

  await beforeDocker();
  const loaded = await host.run(['nft', 'list', 'ruleset']);
  expect(await leaks(false)).toEqual([false, false]);
  await beforeDocker();
  expect(await host.run(['nft', 'list', 'ruleset'])).toBe(loaded);
});

test('a running agent removes a filter that is loaded late', async () => {
  const filter = await b.host.run(['nft', 'list table ip tsflannel-traffic']);
  await b.agent();
  await b.host.run(['nft', '-f', '-'], { input: filter });
  await expectContainersTalk();
});

test('down --purge removes the filter', async () => {
  await b.json(['down']);
  expect(await leaks(false)).toEqual([false, false]);
  await b.json(['down', '--purge', '--yes']);
  expect(await b.host.run(['nft', 'list', 'tables'])).not.toContain('tsflannel-traffic');
});
