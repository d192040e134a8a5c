/** The reader against a tree of files as the programs of a host write them, and against what deploy/host installs. */
import { cpSync, linkSync, readFileSync, rmSync, symlinkSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { beforeEach, describe, expect, test } from 'vitest';
import { checkHostSettings } from '../../../../src/diagnose/host/checks.ts';
import { readFirewallSteps } from '../../../../src/diagnose/host/firewall-steps.ts';
import {
  type HostNeeds,
  type HostSettings,
  readHostSettings,
} from '../../../../src/diagnose/host/host-settings.ts';
import { macFromBytes } from '../../../../src/lib/net/mac.ts';
import type { Exec } from '../../../../src/linux/firewall/exec.ts';
import { HostFiles } from '../../../../src/linux/foreign-files.ts';
import { PODMAN } from '../../../../src/runtime/podman.ts';
import { DOCKER } from '../../../../src/runtime/runtimes.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { firewallConfig } from '../../dataplane/firewall/config.ts';

const deployed = fileURLToPath(new URL('../../../../deploy/host', import.meta.url));
const needs: HostNeeds = {
  iface: 'eth0',
  devices: [{ name: 'flannel.1', mac: macFromBytes(Buffer.from('020000000001', 'hex')), family: 4 }],
  port: 6473,
  tunnelPort: 8472,
  ipv4: true,
  ipv6: false,
};

let root: string;
let path: FileTree['path'];
let write: FileTree['write'];
beforeEach(() => {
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

function read(): Promise<HostSettings> {
  return readHostSettings(new HostFiles(root), needs);
}

async function codes(change: Partial<HostNeeds> = {}): Promise<readonly string[]> {
  return checkHostSettings(await read(), { ...needs, ...change }).map(({ code }) => code);
}

test('a host without network managers or firewalls has no settings to report', async () => {
  expect(await read()).toMatchObject({ networkd: null, networkManager: null, firewalls: [] });
  expect(await codes()).toEqual([]);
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

describe('firewalld', () => {
  beforeEach(() => {
    install();
    write('etc/firewalld/firewalld.conf', '# a comment\nDefaultZone=home\n');
    write('usr/lib/firewalld/services/ssh.xml', '<service><port protocol="tcp" port="22"/></service>');
    write('usr/lib/firewalld/zones/home.xml', zone('<service name="ssh"/>'));
    write('usr/lib/firewalld/zones/trusted.xml', '<zone target="ACCEPT"></zone>');
  });

  const zone = (content: string, attributes = ''): string =>
    `<?xml version="1.0"?>\n<zone ${attributes}>\n <short>x</short>\n${content}\n</zone>`;

  test('is ignored while it is not running', async () => {
    expect(await codes()).toEqual([]);
  });

  test.each([
    ['with default settings', zone('<service name="ssh"/>')],
    ["with tsflannel's ports only in a comment", zone('<!-- <service name="tsflannel"/> -->')],
    ['with some of the ports', zone('<port port="6473" protocol="tcp"/>')],
    ['with a port forward', zone('<forward-port port="6000-9000" protocol="udp" to-port="1"/>')],
  ])('%s is detected as blocking the other hosts', async (_, text) => {
    runs('firewalld');
    write('etc/firewalld/zones/home.xml', text);
    expect(await codes()).toEqual(['host-firewall-closed']);
  });

  test.each([
    ["with tsflannel's service", 'home', zone('<service name="tsflannel"/>')],
    [
      'with the ports one by one',
      'home',
      zone('<port port="6473" protocol="tcp"/><port protocol="udp" port="6000-9000"/>'),
    ],
    ['with an open default zone', 'home', zone('', 'target="ACCEPT"')],
    ['with an open zone for the interface', 'mine', zone("<interface name='eth0'/>", 'target="ACCEPT"')],
    ['with an open zone for the hosts', 'mine', zone('<source address="10.99.1.0/24"/>', 'target="ACCEPT"')],
    ['with a rule', 'home', zone('<rule family="ipv4"><service name="tsflannel"/><accept/></rule>')],
  ])('%s is detected as allowing the other hosts', async (_, name, text) => {
    runs('firewalld');
    write(`etc/firewalld/zones/${name}.xml`, text);
    expect(await codes()).toEqual([]);
  });

  test('with an open zone on another interface is still detected as blocking', async () => {
    runs('firewalld');
    write('etc/firewalld/zones/mine.xml', zone('<interface name="eth9"/>', 'target="ACCEPT"'));
    expect(await codes()).toEqual(['host-firewall-closed']);
  });
});

describe('ufw', () => {
  /** The rules that ufw is installed with. */
  const BEFORE = [
    '*filter',
    '-A ufw-before-input -i lo -j ACCEPT',
    '-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT',
    '-A ufw-before-input -p icmp --icmp-type echo-request -j ACCEPT',
    '-A ufw-before-input -p udp --sport 67 --dport 68 -j ACCEPT',
    '-A ufw-before-input -p udp -d 224.0.0.251 --dport 5353 -j ACCEPT',
    'COMMIT',
  ].join('\n');

  function on(...rules: readonly string[]): void {
    write('etc/ufw/ufw.conf', 'ENABLED=yes\nLOGLEVEL=low\n');
    write('etc/default/ufw', 'IPV6=yes\nDEFAULT_INPUT_POLICY="DROP"\nDEFAULT_OUTPUT_POLICY="ACCEPT"\n');
    write('etc/ufw/before.rules', BEFORE);
    write('etc/ufw/user.rules', rules.join('\n'));
  }

  test.each([
    ['with default settings', []],
    ['with other ports', ['-A ufw-user-input -p tcp --dport 22 -j ACCEPT']],
    ["that denies tsflannel's ports", ['-A ufw-user-input -p tcp -m multiport --dports 6473,8472 -j DROP']],
    ['that allows the ports only outbound', ['-A ufw-user-output -d 10.99.1.0/24 -j ACCEPT']],
    [
      'that allows only some ports from one source',
      ['-A ufw-user-input -p tcp --dport 6473 -s 10.99.1.0/24 -j ACCEPT'],
    ],
  ])('%s is detected as blocking the other hosts', async (_, rules) => {
    on(...rules);
    expect(await codes()).toEqual(['host-firewall-closed']);
  });

  test.each([
    [
      "with tsflannel's application profile",
      [
        '### tuple ### allow tcp 6473 0.0.0.0/0 any 10.99.1.0/24 tsflannel - in',
        "-A ufw-user-input -p tcp --dport 6473 -s 10.99.1.0/24 -j ACCEPT -m comment --comment 'dapp_tsflannel'",
        "-A ufw-user-input -p udp -m multiport --dports 6473,8472 -s 10.99.1.0/24 -j ACCEPT -m comment --comment 'dapp_tsflannel'",
      ],
    ],
    [
      'with ranges and a limit',
      [
        '-A ufw-user-input -p tcp -m multiport --dports 6000:7000 -j ufw-user-limit-accept',
        '-A ufw-user-input -p udp -m multiport --dports 53,6000:9000 -j ACCEPT',
      ],
    ],
    ['that trusts the network of the hosts', ['-A ufw-user-input -s 10.99.1.0/24 -j ACCEPT']],
    ['that trusts the interface', ['-A ufw-user-input -i eth0 -j ACCEPT']],
  ])('%s is detected as allowing the other hosts', async (_, rules) => {
    on(...rules);
    expect(await codes()).toEqual([]);
  });

  test('allows the other hosts if it is disabled or accepts by default', async () => {
    on();
    write('etc/default/ufw', 'DEFAULT_INPUT_POLICY="ACCEPT"\n');
    expect(await codes()).toEqual([]);
    on();
    write('etc/ufw/ufw.conf', 'ENABLED=no\n');
    expect(await codes()).toEqual([]);
  });
});

test("the host's network managers are ignored for an agent in another network namespace", async () => {
  for (const unit of ['systemd-networkd', 'NetworkManager', 'firewalld']) runs(unit);
  write('etc/ufw/ufw.conf', 'ENABLED=yes\n');
  write('run/NetworkManager/devices/7', '[device]\nmanaged=true\n');
  expect(await codes({ isContested: true })).toHaveLength(4);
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
  const listing = new URL(
    '../../dataplane/firewall/inspection/listings/firewalld-docker-26.nft',
    import.meta.url,
  );
  const run: Exec = async ([tool]) => ({
    code: 0,
    stdout: tool === 'nft' ? readFileSync(listing, 'utf8') : '',
    stderr: '',
  });
  const steps = (runtime = DOCKER) =>
    readFirewallSteps({ ...needs, tunnelPort: 51_820 }, firewallConfig(), runtime, new HostFiles(root), run);
  expect(await steps()).toEqual([]);
  runs('firewalld');
  expect((await steps()).map(({ fix }) => fix)).toEqual([
    expect.stringMatching(/--add-service=tsflannel", .*--add-port=51820\/udp" .*--reload/),
    expect.stringContaining('--new-policy-from-file='),
  ]);
  expect((await steps(PODMAN)).map(({ fix }) => fix)).toEqual([
    expect.stringMatching(/--add-service=tsflannel.*podman network reload/),
    expect.stringMatching(/--new-policy=tsflannel-ranges.*address=10.5.0.0\/16.*podman network reload/),
  ]);
});
