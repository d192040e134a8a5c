/** The reader against a tree of files as the programs of a host write them, and against what deploy/host installs. */

import { cpSync, linkSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { beforeEach, describe, expect, test } from 'vitest';
import { checkHostSettings } from '../../../../src/diagnose/host/checks.ts';
import { readFirewallSteps } from '../../../../src/diagnose/host/firewall-steps.ts';
import type { HostNeeds } from '../../../../src/diagnose/host/host-needs.ts';
import { type HostSettings, readHostSettings } from '../../../../src/diagnose/host/host-settings.ts';
import type { FirewallReader } from '../../../../src/diagnose/host/read-closed-ports.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { macFromBytes } from '../../../../src/lib/net/mac.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { PODMAN } from '../../../../src/runtime/podman.ts';
import { DOCKER } from '../../../../src/runtime/runtimes.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { firewallConfig } from '../../../support/samples/firewall-config.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';

const deployed = fileURLToPath(new URL('../../../../deploy/host', import.meta.url));
const needs: HostNeeds = {
  iface: 'eth0',
  devices: [{ name: 'flannel.1', mac: macFromBytes(Buffer.from('020000000001', 'hex')), family: 4 }],
  inbound: [
    { to: toIp('10.0.0.11'), ifaces: ['eth0'], ports: [{ protocol: 'udp', port: 51_820 }], senders: [] },
  ],
  ipv4: true,
  ipv6: false,
};

const FIREWALLD = readFileSync(
  new URL('../../dataplane/firewall/inspection/listings/firewalld-docker-26.nft', import.meta.url),
  'utf8',
);

/** The output of `nft list ruleset`. */
let listing: string;
const reader: FirewallReader = {
  readRules: async () => parseRuleset(listing, []),
  networkInterfaces: () => ({}),
};
let root: string;
let path: FileTree['path'];
let write: FileTree['write'];
beforeEach(() => {
  listing = '';
  ({ root, path, write } = new FileTree());
  write('proc/1/net/dev', '');
  linkSync(path('proc/1/net/dev'), path('proc/self/net/dev'));
  for (const iface of ['all', 'eth0', 'flannel.1']) write(`proc/sys/net/ipv4/conf/${iface}/rp_filter`, '0\n');
  for (const iface of ['eth0', 'flannel.1']) write(`proc/sys/net/ipv4/conf/${iface}/forwarding`, '1\n');
  write('proc/sys/net/ipv4/ip_forward', '1\n');
  write('sys/class/net/flannel.1/ifindex', '7\n');
  write('sys/class/net/flannel.1/address', '02:00:00:00:00:01\n');
});

/** Marks a unit as active, as systemd does. */
function runs(unit: string): void {
  symlinkSync('f00dfeed', path(`run/systemd/units/invocation:${unit}.service`));
}

function install(): void {
  cpSync(deployed, root, { recursive: true });
}

function read(change: Partial<HostNeeds> = {}): Promise<HostSettings> {
  return readHostSettings(new HostFiles(root), { ...needs, ...change }, reader);
}

async function codes(change: Partial<HostNeeds> = {}): Promise<readonly string[]> {
  return checkHostSettings(await read(change), { ...needs, ...change }).map(({ code }) => code);
}

test('a host without network managers or firewalls has no settings to report', async () => {
  expect(await read()).toMatchObject({ networkd: null, networkManager: null, firewalls: [] });
  expect(await codes()).toEqual([]);
});

test("the firewalls keep the support bundle's released shape, beside the closed ports", async () => {
  const open = [{ protocol: 'udp', from: 51_820, to: 51_820 }];
  runs('firewalld');
  write('etc/ufw/ufw.conf', 'ENABLED=yes\n');
  listing = FIREWALLD;
  const { firewalls, closedPorts } = await read();
  expect(firewalls).toEqual([
    { program: 'firewalld', open: [] },
    { program: 'ufw', open },
  ]);
  expect(closedPorts).toMatchObject([{ obstacle: { kind: 'firewalld' } }]);
  listing = '';
  write('etc/ufw/ufw.conf', 'ENABLED=no\n');
  expect((await read()).firewalls).toEqual([{ program: 'firewalld', open }]);
});

test('unreadable host settings count as unknown and are not reported', async () => {
  rmSync(path('proc'), { recursive: true });
  rmSync(path('sys'), { recursive: true });
  expect(await codes()).toEqual([]);
});

describe('systemd-networkd', () => {
  const conf = (routes: string): string => `[Network]\nManageForeignRoutes=${routes}\n`;

  const keepForeignRoutes = (): void =>
    write(
      'usr/lib/systemd/networkd.conf.d/tsflannel.conf',
      `${conf('no')}ManageForeignRoutingPolicyRules=no\n`,
    );

  test('keeps its defaults with the shipped files, and is reported only while routes keep disappearing', async () => {
    install();
    runs('systemd-networkd');
    expect((await read()).networkd).toMatchObject({ keepsRoutes: false, keepsRules: false });
    expect(await codes()).toEqual([]);
    expect(await codes({ isContested: true })).toEqual(['networkd-foreign-routes']);
  });

  test('is ignored while it is not running', async () => {
    write('etc/systemd/networkd.conf', conf('yes'));
    expect(await codes({ isContested: true })).toEqual([]);
  });

  test('is not reported when configured to keep foreign routes', async () => {
    runs('systemd-networkd');
    keepForeignRoutes();
    expect((await read()).networkd).toEqual({ keepsRoutes: true, keepsRules: true });
    expect(await codes({ isContested: true })).toEqual([]);
  });

  test.each([
    ['a file that sorts later wins', 'etc/systemd/networkd.conf.d/zz.conf', 'yes', false],
    ['a file that sorts earlier does not win', 'etc/systemd/networkd.conf.d/aa.conf', 'yes', true],
    ['the main file does not override a drop-in', 'etc/systemd/networkd.conf', 'true', true],
    [
      "a file in /etc masks tsflannel's file of the same name",
      'etc/systemd/networkd.conf.d/tsflannel.conf',
      '1',
      false,
    ],
    ["a file in /usr is masked by tsflannel's", 'run/systemd/networkd.conf.d/tsflannel.conf', 'off', true],
    ['other suffixes are not read', 'etc/systemd/networkd.conf.d/zz.conf.bak', 'yes', true],
  ])(
    "configuration is read with networkd's own precedence rules: %s",
    async (_, name, value, keepsRoutes) => {
      keepForeignRoutes();
      runs('systemd-networkd');
      write(name, conf(value));
      expect((await read()).networkd?.keepsRoutes).toBe(keepsRoutes);
    },
  );

  test('configuration is read from the right sections only', async () => {
    runs('systemd-networkd');
    write(
      'etc/systemd/networkd.conf',
      '[DHCP]\nManageForeignRoutes=no\n[Network]\n#ManageForeignRoutes=no\n',
    );
    expect((await read()).networkd?.keepsRoutes).toBe(false);
  });
});

describe('NetworkManager', () => {
  test.each([
    ['is detected as managing the device', 'true', ['network-manager-device']],
    ['is detected as not managing the device', 'false', []],
  ])('%s', async (_, managed, problems) => {
    runs('NetworkManager');
    write('run/NetworkManager/devices/7', `[device]\nmanaged=${managed}\nnm-owned=false\n`);
    write('run/NetworkManager/devices/2', '[device]\nmanaged=true\n');
    expect(await codes()).toEqual(problems);
  });

  test("is reported for docker0 only where that has the host's subnet", async () => {
    runs('NetworkManager');
    write('sys/class/net/docker0/ifindex', '3\n');
    write('run/NetworkManager/devices/3', '[device]\nmanaged=true\n');
    expect(await codes()).toEqual([]);
    expect(await codes({ usesDocker0: true })).toEqual(['network-manager-docker0']);
  });

  test('is ignored once stopped, even though its files remain', async () => {
    write('run/NetworkManager/devices/7', '[device]\nmanaged=true\n');
    expect(await codes()).toEqual([]);
  });
});

test('a MAC that udev assigned by its default policy is detected', async () => {
  write('sys/class/net/flannel.1/address', '02:00:00:00:00:99\n');
  write('run/udev/data/n7', 'I:123\nE:ID_NET_LINK_FILE=/usr/lib/systemd/network/99-default.link\n');
  write(
    'usr/lib/systemd/network/99-default.link',
    '[Match]\nOriginalName=*\n[Link]\nMACAddressPolicy=persistent\n',
  );
  expect((await read()).devices).toEqual([
    {
      name: 'flannel.1',
      mac: '02:00:00:00:00:99',
      macPolicy: 'persistent',
      linkFile: '/usr/lib/systemd/network/99-default.link',
    },
  ]);
  expect(await codes()).toEqual(['device-mac-changed']);
});

test('the policy in deploy/host keeps udev from assigning a MAC', async () => {
  install();
  write('run/udev/data/n7', 'E:ID_NET_LINK_FILE=/usr/lib/systemd/network/50-tsflannel.link\n');
  expect((await read()).devices).toMatchObject([{ macPolicy: 'none' }]);
});

test('conflicting sysctl settings are detected', async () => {
  write('proc/sys/net/ipv4/ip_forward', '0\n');
  write('proc/sys/net/ipv4/conf/flannel.1/rp_filter', '1\n');
  expect(await codes()).toEqual(['forwarding-off', 'strict-reverse-path']);
});

test("the host's network managers are ignored for an agent in another network namespace", async () => {
  for (const unit of ['systemd-networkd', 'NetworkManager', 'firewalld']) runs(unit);
  listing = FIREWALLD;
  write('run/NetworkManager/devices/7', '[device]\nmanaged=true\n');
  expect(await codes({ isContested: true })).toHaveLength(3);
  rmSync(path('proc/self/net/dev'));
  write('proc/self/net/dev', '');
  expect(await codes({ isContested: true })).toEqual([]);
});

test('an oversized settings file is not read', async () => {
  runs('systemd-networkd');
  write('etc/systemd/networkd.conf', `[Network]\nManageForeignRoutes=no\n${'#'.repeat(300_000)}`);
  expect((await read()).networkd?.keepsRoutes).toBe(false);
});

test('init and join get the commands for the ports and the policy, but only while firewalld runs', async () => {
  const steps = (runtime = DOCKER) =>
    readFirewallSteps(needs, firewallConfig(), runtime, new HostFiles(root), reader);
  expect(await steps()).toEqual([]);
  runs('firewalld');
  listing = FIREWALLD;
  expect((await steps()).map(({ fix }) => fix)).toEqual([
    expect.stringContaining('--zone=public --add-port=51820/udp'),
    expect.stringMatching(/--new-policy=tsflannel".*--add-egress-zone=docker.*--reload/),
  ]);
  expect((await steps(PODMAN)).map(({ fix }) => fix)).toEqual([
    expect.not.stringContaining('reload'),
    expect.stringMatching(/--new-policy=tsflannel-ranges.*address=10.5.0.0\/16.*podman network reload/),
  ]);
});
