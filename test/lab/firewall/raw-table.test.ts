/** When iptables' table `raw` exists, and which changes to it count as repairs. */
import { beforeEach, expect, test } from 'vitest';
import type { FirewallConfig } from '../../../src/dataplane/firewall/rules/config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import type { Exec } from '../../../src/linux/firewall/exec.ts';
import type { Outcome } from '../../../src/linux/firewall/outcome.ts';
import { FORWARDING } from '../../../src/linux/proc/sysctl.ts';
import { resetHost } from '../../support/lab/docker-rules.ts';
import type { Host } from '../../support/lab/lab.ts';
import {
  firewallOn,
  iptables,
  labConfig,
  MEMBERS,
  runTool,
  sysctlsOf,
  toolsOf,
} from '../../support/lab/lab-firewall.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const DROP = 'PREROUTING -d 172.17.0.2/32 ! -i docker0 -j DROP';
const ENGINE = { version: '28.5.2', firewallBackend: 'iptables' } as const;
const WITHOUT_NETWORK = labConfig('10.5.1.0/24', MEMBERS, { engine: { ...ENGINE, networks: [] } });
const UNPROTECTED: FirewallConfig = {
  ...WITHOUT_NETWORK,
  engine: {
    ...ENGINE,
    networks: [
      {
        subnets: [toCidr('10.5.1.0/24')],
        options: { 'com.docker.network.bridge.gateway_mode_ipv4': 'nat-unprotected' },
      },
    ],
  },
};

let host: Host;
useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
});
beforeEach(() => resetHost(host));

const hasRaw = async (): Promise<boolean> => (await runTool(host, 'nft list tables')).includes('ip raw');
const prerouting = (): Promise<string> => iptables(host, 'nft', '-t raw -S PREROUTING');

test('a table that only we have used goes when the subnet becomes that of an unprotected network', async () => {
  const { firewall } = firewallOn(host);
  await firewall.apply(WITHOUT_NETWORK);
  expect(await hasRaw()).toBe(true);
  await firewall.apply(UNPROTECTED);
  expect([await hasRaw(), firewall.protection.failures]).toEqual([false, []]);
});

test.each([
  ['chain', '-X PREROUTING'],
  ['table', 'delete table ip raw'],
])('a drop that Docker adds just before the %s is deleted stays', async (_, deletion) => {
  const tools: Exec = async (argv, input) => {
    if (input?.includes(deletion)) await iptables(host, 'nft', `-t raw -A ${DROP}`);
    return await toolsOf(host, 'nft')(argv, input);
  };
  const { firewall } = firewallOn(host, 'nft', null, null, tools);
  await firewall.apply(WITHOUT_NETWORK);
  await firewall.apply(UNPROTECTED);
  expect([await prerouting(), firewall.protection.failures]).toEqual([expect.stringContaining(DROP), []]);
});

test('a set that another program has added with nft keeps the table', async () => {
  const { firewall } = firewallOn(host);
  await firewall.apply(WITHOUT_NETWORK);
  await runTool(host, 'nft -f -', 'add set ip raw banned { type ipv4_addr; }\n');
  await firewall.apply(UNPROTECTED);
  expect(await runTool(host, 'nft list table ip raw')).toContain('set banned');
});

test('the first and the last container of a host without masquerading cause no repair', async () => {
  const drop = 'PREROUTING -d 10.5.1.2/32 ! -i docker0 -j DROP';
  await sysctlsOf(host).write(FORWARDING[4], '1');
  const { firewall } = firewallOn(host);
  const config = { ...WITHOUT_NETWORK, ipMasq: false };
  await firewall.apply(config);
  for (const command of ['-A', '-D']) {
    await iptables(host, 'nft', `-t raw ${command} ${drop}`);
    expect(await firewall.apply(config)).toBe('updated');
    const hasIngressFilter = (await runTool(host, 'nft list table ip tsflannel')).includes('tsf-ingress');
    expect(hasIngressFilter).toBe(command === '-A');
  }
});

test("following other programs' rules is no repair, but restoring ours is", async () => {
  const { firewall } = firewallOn(host);
  const outcomeAfter = async (...changes: readonly string[]): Promise<Outcome> => {
    await iptables(host, 'nft', ...changes.map((change) => `-t raw ${change}`));
    return await firewall.apply(UNPROTECTED);
  };
  await firewall.apply(UNPROTECTED);
  expect(await hasRaw()).toBe(false);

  expect(await outcomeAfter(`-A ${DROP}`)).toBe('updated');
  expect(await prerouting()).toContain(`-d 10.5.0.0/16 -j TSFLANNEL-RAW\n-A ${DROP}`);
  expect(await outcomeAfter(`-D ${DROP}`, '-A PREROUTING -s 10.5.1.7 -j DROP', `-A ${DROP}`)).toBe('updated');
  expect(await prerouting()).toContain('10.5.1.7/32 -j DROP\n-A PREROUTING -d 10.5.0.0/16 -j TSFLANNEL-RAW');
  expect(await outcomeAfter('-F PREROUTING')).toBe('repaired');
});

test.each(['nft', 'legacy'] as const)(
  "with iptables-%s, the tunnel bypass follows Docker's containers without a repair",
  async (variant) => {
    const tunnelEndpoint = { ip: toIp('10.99.1.11'), port: 8472 };
    const families = WITHOUT_NETWORK.families.map((family) => ({ ...family, tunnelEndpoint }));
    const config = { ...WITHOUT_NETWORK, families };
    const { firewall } = firewallOn(host, variant);
    const bypasses = async (): Promise<number> =>
      (await iptables(host, variant, '-t raw -S PREROUTING')).split('--dport 8472').length - 1;
    const stateAfter = async (action: '-A' | '-D', ...containers: readonly number[]): Promise<unknown> => {
      const drops = containers.map((n) => `-t raw ${action} PREROUTING -d 10.5.1.${n} ! -i docker0 -j DROP`);
      await iptables(host, variant, ...drops);
      return [await firewall.apply(config), await bypasses()];
    };
    await stateAfter('-A', 2, 3, 4, 5);

    expect(await stateAfter('-A', 6)).toEqual(['updated', 1]);
    expect(await stateAfter('-D', 6)).toEqual(['unchanged', 1]);
    expect(await stateAfter('-A', 6)).toEqual(['unchanged', 1]);
    expect(await stateAfter('-D', 2, 3, 4, 5, 6)).toEqual(['updated', 0]);
  },
);
