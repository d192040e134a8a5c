/**
 * Upgrades a host whose NetworkManager has a saved profile for docker0, or a list of unmanaged devices of its own. No
 * device may lose an address or a port. Only in the long run.
 */
import { writeFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { NEWEST_ROOT } from '../support/docker/firewalld.ts';
import {
  ACTIVATE_DOCKER0,
  DEBIAN_12_ROOT,
  FORMER_DEVICES_TEXT,
  FORMER_DOCKER0_TEXT,
  isManaged,
  NETWORKING_OFF_AND_ON,
  startNetworkManager,
} from '../support/docker/network-manager.ts';
import { statusProblems } from '../support/docker/printed-advice.ts';
import { becomes, eventually } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';

const ADDRESS = '10.0.0.11/24';
const GATEWAY = '10.0.0.1';
const INSTALLED_FILE = '/usr/lib/NetworkManager/conf.d/tsflannel.conf';
const COPY = '/etc/NetworkManager/conf.d/tsflannel.conf';
const DOCKER0_FILE = '/etc/NetworkManager/conf.d/tsflannel-docker0.conf';
const OWN_LIST = '/usr/lib/NetworkManager/conf.d/10-only-wifi.conf';
const PROBE_MAC = '02:00:00:00:00:ab';
const UPGRADE = 'tsflannel service install';
/** The addresses, bridge ports and routes of the host, and how often a link has gone down. */
const NETWORK_STATE = `
  ip -brief address show scope global; ls /sys/class/net/docker0/brif; ip route
  cat /sys/class/net/*/carrier_down_count`;

describe.each([
  ['Debian 12', DEBIAN_12_ROOT],
  ['Debian sid', NEWEST_ROOT],
])('NetworkManager of %s', { timeout: 600_000 }, (_, base) => {
  let root: DebianRoot;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    await lab.host('router', { l2, address: `${GATEWAY}/24` });
    root = await DebianRoot.on(await lab.host('a', { l2, address: ADDRESS, gateway: GATEWAY }), {}, base);
    await startNetworkManager(root, ADDRESS, GATEWAY);
    await root.installProgram();
    // With an empty file, NetworkManager manages docker0 as it did with 0.9.0.
    await root.shell(`
      touch ${DOCKER0_FILE}
      ${UPGRADE}
      tsflannel init --detach --timeout 120s
      tsflannel docker-opts --format dropin --apply
      systemctl daemon-reload
      systemctl --quiet enable --now docker
      tsflannel network create shop
      tar -c -C /bin busybox | docker import - tools
      docker run -d --name web --restart always --stop-signal KILL tools /busybox sleep 9999`);
    await eventually('the profile', () =>
      root.shell('nmcli connection modify docker0 connection.zone trusted connection.autoconnect yes'),
    );
    await root.shell(ACTIVATE_DOCKER0);
  });

  const write = (path: string, text: string): void => writeFileSync(root.pathOf(path), text);
  const stateOf = (device: string): Promise<string> =>
    root.shell(`nmcli --get-values GENERAL.STATE device show ${device}`);
  const expectConnected = (): Promise<string> =>
    eventually('the container reaches the router', () =>
      root.shell(`docker exec web /busybox ping -c1 -W1 ${GATEWAY}`),
    );

  async function reboot(): Promise<void> {
    await root.powerCycle();
    await expectConnected();
  }

  async function rebootWithActiveProfile(): Promise<void> {
    write(DOCKER0_FILE, '');
    await reboot();
    await becomes('the state of docker0', () => stateOf('docker0'), '100 (connected)\n');
  }

  /** Runs a command that must leave the network as it is, and our devices unmanaged. Returns its output. */
  async function runHarmlessly(command: string): Promise<string> {
    const before = await root.shell(NETWORK_STATE);
    const output = await root.shell(command);
    const [named = ''] = /tsfl-\S+/.exec(before) ?? [];
    for (const device of ['docker0', 'flannel.1', named])
      expect(await stateOf(device), device).toContain('unmanaged');
    await expectConnected();
    expect(await root.shell(NETWORK_STATE)).toBe(before);
    return output;
  }

  test('an upgrade from 0.9.0 releases a docker0 with an active profile', async () => {
    await rebootWithActiveProfile();
    expect(await runHarmlessly(`rm ${DOCKER0_FILE}; ${UPGRADE}`)).not.toContain('Warning: NetworkManager');
  });

  test('containers stay connected when NetworkManager restarts or turns networking off, and after a boot', async () => {
    await root.shell(NETWORKING_OFF_AND_ON);
    await expectConnected();
    await root.shell(`systemctl restart NetworkManager; nm-online --quiet; ${NETWORKING_OFF_AND_ON}`);
    await expectConnected();
    await reboot();
    await root.shell(NETWORKING_OFF_AND_ON);
    await expectConnected();
  });

  test('doctor --fix releases devices that NetworkManager manages despite the files', async () => {
    await root.shell('nmcli device set flannel.1 managed yes');
    await becomes(
      'the report',
      () => root.shell('tsflannel doctor || true'),
      /NetworkManager manages flannel\.1/,
    );
    await root.tryRun(['tsflannel', 'doctor', '--fix']);
    expect(await isManaged(root, 'flannel.1')).toBe(false);
  });

  test('the advice of status reconnects the containers that the file of 0.10.0 has detached', async () => {
    await rebootWithActiveProfile();
    write(DOCKER0_FILE, FORMER_DOCKER0_TEXT);
    await root.shell('nmcli general reload conf');
    const errors = async () => (await statusProblems(root)).filter(({ severity }) => severity === 'error');
    const codes = async () => (await errors()).map(({ code }) => code);
    await becomes('the errors', codes, ['bridge-broken', 'containers-detached']);

    for (const { fix } of await errors())
      for (const [command] of fix.matchAll(/\b(ip|docker) [^"\n]+/g)) await root.shell(command);
    await expectConnected();
    await becomes('the errors', codes, []);
  });

  test.each([
    'probe',
    'probe,except:probe',
    'probe,EXCEPT:Interface-Name:pr*',
    `mac:${PROBE_MAC}`,
    `probe,except:mac:${PROBE_MAC}`,
    'probe,except:driver:bri/2.*',
    'probe,except:driver:bridge/9.*',
    'probe,except:dhcp-plugin:internal',
    'probe,except:dhcp-plugin:dhcpcd',
    'interface-name:a\\,probe',
  ])('warns of a reload with unmanaged-devices=%s exactly if that takes a device down', async (list) => {
    await root.shell(`
      nmcli connection add save no type bridge con-name probe ifname probe bridge.stp no bridge.mac-address ${PROBE_MAC} \\
        ipv4.method manual ipv4.addresses 192.0.2.1/24 ipv6.method disabled
      nmcli connection up probe`);
    write(OWN_LIST, `[keyfile]\nunmanaged-devices=${list}\n`);

    const output = await root.shell('tsflannel service install --packaged; nmcli general reload conf');
    const isTakenDown = !(await isManaged(root, 'probe'));
    await root.shell(`rm ${OWN_LIST}; nmcli general reload conf; nmcli connection delete probe`);
    // NetworkManager removes the device later, or not at all if it was unmanaged.
    await root.shell('ip link delete probe || test ! -e /sys/class/net/probe');
    expect(output.includes('would take down probe')).toBe(isTakenDown);
  });

  /** The file for docker0 counts as edited during the boot, or Docker's start would convert it. */
  async function rebootWithFormerFiles(): Promise<void> {
    write(INSTALLED_FILE, FORMER_DEVICES_TEXT);
    write(DOCKER0_FILE, `${FORMER_DOCKER0_TEXT}\n`);
    await reboot();
    write(DOCKER0_FILE, FORMER_DOCKER0_TEXT);
  }

  test('an upgrade from 0.10.0 converts every file, and NetworkManager takes no device meanwhile', async () => {
    await rebootWithFormerFiles();
    write(COPY, FORMER_DEVICES_TEXT);
    expect(await runHarmlessly(UPGRADE)).not.toContain('Warning: NetworkManager');

    expect(await root.shell('NetworkManager --print-config')).not.toContain('unmanaged-devices');
    const log = await root.shell(
      'journalctl --sync; journalctl _SYSTEMD_INVOCATION_ID=$(systemctl show --property=InvocationID --value NetworkManager)',
    );
    expect(log).toContain('(eth0): state change');
    expect(log).not.toMatch(/\((docker0|flannel\.1|tsfl-\S+)\): state change/);
    await root.shell(`rm ${COPY}`);
  });

  test('an uplink that NetworkManager took over because of the former files stays up, with a warning', async () => {
    write(OWN_LIST, '[keyfile]\nunmanaged-devices=except:type:wifi\n');
    await rebootWithFormerFiles();
    expect(await runHarmlessly(UPGRADE)).toContain('would take down eth0');
  });

  test('a list with only exceptions keeps its meaning beside the new files', async () => {
    await root.shell(`
      nmcli general reload conf
      ip link set eth0 up; ip address replace ${ADDRESS} dev eth0; ip route replace default via ${GATEWAY}`);
    await expectConnected();
    const output = await runHarmlessly(`rm ${INSTALLED_FILE} ${DOCKER0_FILE}; ${UPGRADE}`);
    expect(output).not.toContain('Warning: NetworkManager');
    expect(await isManaged(root, 'eth0')).toBe(false);
  });
});
