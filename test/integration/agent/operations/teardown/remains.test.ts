/** What `down` says about rules that must stay, and the drop-ins that restore them at boot. */

import { existsSync, readdirSync } from 'node:fs';
import { basename, join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import type { TeardownOptions } from '../../../../../src/agent/control/local-api.ts';
import { teardown } from '../../../../../src/agent/operations/teardown/down.ts';
import type { FirewallRemains } from '../../../../../src/dataplane/firewall/firewall.ts';
import { HostFirewall } from '../../../../../src/dataplane/firewall/host-firewall.ts';
import { BootFilters } from '../../../../../src/dataplane/firewall/standby/boot-filters.ts';
import { createLog } from '../../../../../src/lib/logging/log.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { PODMAN } from '../../../../../src/runtime/podman.ts';
import { expectGolden } from '../../../../support/golden.ts';
import { TestCluster } from '../../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';

const DOCKER_SOCKET = 'unix:///run/docker.sock';
const PODMAN_SOCKET = 'unix:///run/podman/podman.sock';
const OTHER_SOCKET = 'unix:///run/other.sock';
const log = createLog({ level: 'error', format: 'json', colours: false }, { write: () => undefined });

/** A host that has never run an agent, so `down` connects to no socket. */
async function hostWith(socket: string, ...bridges: readonly string[]): Promise<TestHost> {
  const cluster = await TestCluster.create();
  onTestFinished(() => cluster[Symbol.asyncDispose]());
  const host = cluster.addHost('vps');
  host.system.environment['DOCKER_HOST'] = socket;
  host.system.writeFile('/lib/systemd/system/docker.service', '[Service]\nExecStart=/usr/bin/dockerd\n');
  for (const bridge of bridges) host.system.kernel.addInterface(bridge, 'bridge', toIp('172.17.0.1'), 16);
  return host;
}

type Options = Pick<TeardownOptions, 'isUninstalling'>;

async function down(
  { dataDir, runDir, system }: TestHost,
  options: Options = {},
): Promise<readonly string[]> {
  return (await teardown({ dataDir, runDir, purge: false, log, ...options }, system)).stays;
}

/** What stays if the firewall reports these remains. */
async function downWith(
  host: TestHost,
  remains: Partial<FirewallRemains>,
  options: Options = {},
): Promise<readonly string[]> {
  const all = { forwards: [], openBridges: [], hasPolicy: false, ...remains };
  using _ = vi.spyOn(HostFirewall.prototype, 'remove').mockResolvedValue(all);
  return await down(host, options);
}

const saying = (...phrases: readonly string[]) => phrases.map((phrase) => expect.stringContaining(phrase));

test.each<[Partial<FirewallRemains>, readonly string[]]>([
  [{}, ['Kept the Docker network tsflannel']],
  [{ openBridges: ['tsfl0'] }, ['"docker network rm tsflannel", then "tsflannel down"']],
  [{ openBridges: ['docker0'] }, ['Kept the Docker network', 'direct access to containers on docker0,']],
  [{ openBridges: ['tsfl0', 'br-1'] }, ['into its network tsflannel', 'containers on br-1,']],
  [{ openBridges: ['tsfl0'], hasPolicy: true }, ['--delete-policy=']],
  [{ forwards: [4, 6] }, ['Kept the Docker network', 'IPv4 forwarding stays on', 'IPv6 forwarding stays on']],
])('beside the network tsflannel, the remains %j are explained', async (remains, phrases) => {
  expect(await downWith(await hostWith(OTHER_SOCKET, 'tsfl0'), remains)).toEqual(saying(...phrases));
});

test.each<[string, Partial<FirewallRemains>, string, string]>([
  ['a firewalld policy', { openBridges: ['docker0'], hasPolicy: true }, 'tsflannel-guard', 'ip tsflannel'],
  ['direct routing', { openBridges: ['docker0'] }, 'tsflannel-guard', 'ip tsflannel'],
  ['a bridge of a named network', { hasBridgeFilter: true }, 'tsflannel-networks', 'ip tsflannel-networks'],
])(
  'before uninstalling, the rules for %s stay, with a step that needs no program',
  async (_, remains, file, table) => {
    const host = await hostWith(DOCKER_SOCKET, 'docker0');
    await host.system.exec(['nft', '-f', '-'], `table ${table} {\n}\n`);
    const [text = ''] = await downWith(host, remains, { isUninstalling: true });
    const dropIn = `${host.system.root}/etc/systemd/system/docker.service.d/${file}.conf`;
    expect(text).toContain(`"rm ${dropIn} && systemctl daemon-reload && nft delete table ${table}"`);
    expect(text).not.toContain('"tsflannel ');
  },
);

test('a saved ruleset is named, also when the kernel has no rules left', async () => {
  const host = await hostWith(OTHER_SOCKET);
  host.system.writeFile('/etc/iptables/rules.v4', '*raw\n:TSFLANNEL-RAW - [0:0]\nCOMMIT\n');
  expect(await down(host)).toEqual(saying('/etc/iptables/rules.v4 contains'));
});

test('--purge leaves a saved ruleset alone while an agent with another data directory runs', async () => {
  const { dataDir, runDir, system } = await hostWith(OTHER_SOCKET);
  system.writeFile('/etc/nftables.conf', 'table ip tsflannel {\n}\n');
  system.lockKernel();
  const { stays } = await teardown({ dataDir, runDir, purge: true, log }, system);
  expect(stays).toEqual(saying('another data directory', '/etc/nftables.conf contains'));
});

describe.each([
  ['ingress', { openBridges: ['tsfl0'] }],
  ['bridge', { hasBridgeFilter: true }],
] as const)('the drop-in for the %s filter', (name, remains) => {
  test('is written while the filter stays, and removed once Docker runs without needing it', async () => {
    const host = await hostWith(DOCKER_SOCKET);
    const path = new BootFilters(host.system.root).path(name);
    expect(await downWith(host, {})).toEqual([]);
    await downWith(host, remains);
    expect(await downWith(host, {})).toEqual(saying(`Kept ${path}: Docker has not started`));
    expect(existsSync(path)).toBe(true);
    host.system.kernel.addInterface('docker0', 'bridge', toIp('172.17.0.1'), 16);
    expect(await downWith(host, {})).toEqual([]);
    expect(existsSync(path)).toBe(false);
  });

  test('is neither written nor removed for an engine that docker.service does not start', async () => {
    const host = await hostWith(OTHER_SOCKET, 'docker0');
    const path = new BootFilters(host.system.root).path(name);
    await downWith(host, remains);
    expect(existsSync(path)).toBe(false);
    host.system.writeFile(path.slice(host.system.root.length), '');
    await downWith(host, {});
    expect(existsSync(path)).toBe(true);
  });
});

test("Podman's named networks stay closed although their bridges exist only with containers", async () => {
  const host = await hostWith(PODMAN_SOCKET);
  const path = new BootFilters(host.system.root, PODMAN).path('bridge');
  using bridges = vi.spyOn(PODMAN, 'transientBridges').mockResolvedValue(['podman0', 'tsfl-0123456789']);
  expect(await down(host)).toEqual(saying('"podman network rm"'));
  expect(existsSync(path)).toBe(true);
  bridges.mockResolvedValue(['podman0']);
  expect(await down(host)).toEqual([]);
  expect(existsSync(path)).toBe(false);
});

test('what down says and leaves for each runtime is that of remains.txt', async () => {
  const everything = {
    openBridges: ['tsfl0', 'docker0'],
    filteredSubnets: [{ network: toCidr('fd05::/48'), subnet: toCidr('fd05::/64'), bridges: ['docker0'] }],
    hasBridgeFilter: true,
  } as const;
  const lines: string[] = [];

  for (const socket of [DOCKER_SOCKET, PODMAN_SOCKET, OTHER_SOCKET])
    for (const options of [{}, { isUninstalling: true }] as const) {
      using _ = vi.spyOn(PODMAN, 'transientBridges').mockResolvedValue([]);
      const host = await hostWith(socket);
      const { root, kernel } = host.system;
      const units = `/etc/systemd/system/${socket === PODMAN_SOCKET ? 'podman.socket' : 'docker.service'}.d`;
      for (const name of ['restricted', 'egress', 'traffic'])
        host.system.writeFile(`${units}/tsflannel-${name}.conf`, '');
      for (const table of ['ip tsflannel', 'ip6 tsflannel', 'ip tsflannel-networks', 'ip tsflannel-egress'])
        await host.system.exec(['nft', '-f', '-'], `table ${table} {\n}\n`);

      const record = async (situation: string, remains: Partial<FirewallRemains>): Promise<void> => {
        const said = await downWith(host, remains, options);
        const files = existsSync(root + units) ? readdirSync(root + units).sort() : [];
        lines.push(
          `# ${options.isUninstalling ? 'uninstall' : 'down'} with ${basename(socket)}: ${situation}`,
          ...said.map((text) => text.replaceAll(root, '')),
          `Drop-ins: ${files.join(' ') || 'none'}\n`,
        );
      };
      await record('all filters stay', everything);
      await record('none stays, and there is no docker0', {});
      kernel.addInterface('docker0', 'bridge', toIp('172.17.0.1'), 16);
      await record('none stays', {});
    }
  expectGolden(lines.join('\n'), join(import.meta.dirname, 'remains.txt'));
});
