/** Which hosts keep the subnet filter after a removal, on a real kernel. test/docker/teardown.test.ts has real engines. */
import { mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, expect, onTestFinished, test } from 'vitest';
import { OBSERVED_FILE } from '../../../src/dataplane/firewall/drivers/observed-file.ts';
import { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { BootFilters } from '../../../src/dataplane/firewall/standby/boot-filters.ts';
import { type Exec, exec } from '../../../src/linux/firewall/exec.ts';
import { resetHost } from '../../support/lab/docker-rules.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import {
  firewallOn,
  interfacesOf,
  labConfig,
  MEMBERS,
  plainContainer,
  sysctlsOf,
  toolsOf,
  twoHosts,
  withIpv6,
} from '../../support/lab/lab-firewall.ts';
import { arrives, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const HOST = 'fd00:99:1::11';
const EXTERNAL = 'fd00:99:1::99';
const CONTAINER = 'fd00:5:0:1::2';
/** A Docker that has responded, and has no IPv6 rules. */
const IPV4_ONLY = labConfig('10.5.1.0/24', MEMBERS, {
  engine: { version: '26.1.5', firewallBackend: 'iptables', networks: [] },
});
const DUAL_STACK = withIpv6(IPV4_ONLY, 1);

let host: Host;
let external: Host;
let box: Container;
let tools: Exec;

useLab(async (lab) => {
  ({ a: host, externalHost: external } = await twoHosts(lab));
  box = await plainContainer(lab, host, 1);
  await host.configure([
    `address add ${HOST}/64 dev eth0 nodad`,
    'address add fd00:5:0:1::1/64 dev docker0 nodad',
  ]);
  await box.configure([`address add ${CONTAINER}/64 dev eth0 nodad`, 'route add default via fd00:5:0:1::1']);
  await external.configure([
    `address add ${EXTERNAL}/64 dev eth0 nodad`,
    `route add fd00:5::/48 via ${HOST}`,
  ]);
});
beforeEach(async () => {
  await resetHost(host);
  tools = toolsOf(host, 'nft');
});

const firewall = () => firewallOn(host, 'nft', null, null, tools).firewall;
const apply = (config: FirewallConfig = DUAL_STACK) => firewall().apply(config);

async function expectOpen(isOpen: boolean): Promise<void> {
  // This also shows that the host still forwards.
  expect(await seenAs(box, EXTERNAL)).toBe(CONTAINER);
  expect(await arrives({ from: external, to: box, destination: CONTAINER }, isOpen)).toBe(isOpen);
}

test.each<[string, () => unknown]>([
  [
    'an agent of 1.2.0, which has not recorded the subnet',
    () => rmSync(join(host.directory, 'run', OBSERVED_FILE)),
  ],
  ['a flush while no agent ran', () => host.run(['nft', 'flush', 'ruleset'])],
  ['an earlier removal', () => firewall().remove()],
])('a removal closes the subnet after %s', async (_, change) => {
  await apply();
  await change();
  expect((await firewall().remove()).filteredSubnets).toEqual([
    { network: 'fd00:5::/48', subnet: 'fd00:5:0:1::/64', bridges: ['docker0'] },
  ]);
  await expectOpen(false);
});

test('without iptables the subnet is closed too, and a published port stays open', async () => {
  const all = tools;
  tools = (argv, input) => (argv[0] === 'nft' ? all(argv, input) : exec([join(host.directory, 'missing')]));
  await apply();
  await firewall().remove();
  await expectOpen(false);

  const publish = `tcp dport 80 dnat to [${CONTAINER}]:${PORT}`;
  await host.run([
    'nft',
    `table ip6 ports { chain c { type nat hook prerouting priority dstnat; ${publish}; }; }`,
  ]);
  expect(await seenAs(external, HOST, 80)).toBe(EXTERNAL);
});

test('the subnet stays closed when the cluster gives up IPv6', async () => {
  await apply();
  await apply(IPV4_ONLY);
  await expectOpen(false);
});

test('a host whose administrator had turned forwarding on keeps no filter', async () => {
  await host.sysctl('net.ipv6.conf.all.forwarding', 1);
  await apply();
  expect(await firewall().remove()).not.toHaveProperty('filteredSubnets');
  await expectOpen(true);
});

test('the bridge of pods gets no filter, as in IPv4', async () => {
  const rename = async (from: string, to: string): Promise<void> => {
    await host.configure([`link set ${from} down`, `link set ${from} name ${to}`, `link set ${to} up`]);
    await host.ip(`address replace fd00:5:0:1::1/64 dev ${to} nodad`);
  };
  await apply();
  await rename('docker0', 'cni0');
  onTestFinished(() => rename('cni0', 'docker0'));
  expect(await firewall().remove()).not.toHaveProperty('filteredSubnets');
});

test('drop-ins for the next boot that cannot be written are reported until they can', async () => {
  const root = host.directory;
  const units = join(root, 'etc/systemd/system');
  mkdirSync(units, { recursive: true });
  writeFileSync(join(units, 'docker.service'), '[Service]\n');
  const bootFilters = new BootFilters(root);
  const paths = [bootFilters.path('subnet'), bootFilters.path('departure')];
  const withDropIns = new HostFirewall({
    foundFile: join(root, 'run', 'firewall.json'),
    watch: null,
    counters: null,
    exec: tools,
    sysctls: sysctlsOf(host),
    interfaces: () => interfacesOf(host),
    bootFilters,
    filtersDepartures: true,
  });
  const reported = async (): Promise<readonly string[]> => {
    await withDropIns.apply(DUAL_STACK);
    return withDropIns.problems
      .filter(({ code }) => code === 'rules-missing-at-boot')
      .map(({ text }) => text);
  };

  // Not even root can replace a directory with a file.
  for (const path of paths) mkdirSync(path, { recursive: true });
  expect(await reported()).toEqual(paths.map((path) => expect.stringContaining(`Cannot write ${path}: `)));
  for (const path of paths) rmSync(path, { recursive: true });
  expect(await reported()).toEqual([]);
  expect([bootFilters.exists('subnet'), bootFilters.exists('departure')]).toEqual([true, true]);
});
