import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { HostFirewall } from '../../../../src/dataplane/firewall/host-firewall.ts';
import type { FirewallConfig } from '../../../../src/dataplane/firewall/rules/config.ts';
import { TsflannelError, userError } from '../../../../src/lib/errors.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { Exec } from '../../../../src/linux/firewall/exec.ts';
import type { Outcome } from '../../../../src/linux/firewall/outcome.ts';
import { FileTree } from '../../../support/file-tree.ts';
import { firewallConfig, firewallFamily } from '../../../support/samples/firewall-config.ts';
import { FakeHost } from './fake-host.ts';

const FORWARDING = 'net/ipv4/ip_forward';
/** The listings of the tables that isolate named networks, one for each table family. */
const ISOLATION = ['nft --stateless', 'nft --stateless', 'nft --stateless'];
/** The same for the three tables of restricted networks. */
const RESTRICTIONS = ISOLATION;
/** Without a watch, nothing tells which tables may have source NAT. */
const sourceNatOf = (tool: string): readonly string[] => [
  `${tool}-legacy-save`,
  `${tool}-nft-save`,
  'nft --terse',
];
/** The tools of a pass that changes nothing. Without an engine it also lists Docker's nftables table. */
const PASS = [
  ...ISOLATION,
  ...RESTRICTIONS,
  'nft --terse',
  'iptables-save',
  'iptables-legacy-save',
  ...sourceNatOf('iptables'),
  'nft --stateless',
  'nft --stateless',
  'nft --stateless',
  'nft --stateless',
];

let foundFile: string;
let host: FakeHost;
beforeEach(() => {
  foundFile = join(new FileTree().root, 'run', 'found.json');
  host = new FakeHost();
});

/** A new firewall, as a newly started process has it. */
const newFirewall = (exec: Exec = host.exec): HostFirewall =>
  new HostFirewall({
    foundFile,
    watch: null,
    counters: null,
    exec,
    sysctls: host,
    interfaces: () => host.interfaces(),
  });
const apply = (more: Partial<FirewallConfig> = {}): Promise<Outcome> =>
  newFirewall().apply(firewallConfig(more));
const remove = () => newFirewall().remove();
/** The tools of a host on which `program` is not installed. */
const without =
  (program: 'iptables' | 'ip6tables'): Exec =>
  async (argv, input) => {
    if (argv[0]?.startsWith(program))
      throw new TsflannelError(userError('firewall-tool-missing', 1, 'Not installed.', 'Install it.'));
    if (argv.includes('chains')) return { code: 0, stdout: '', stderr: '' };
    return await host.exec(argv, input);
  };
const hasRoutingFilter = (): boolean =>
  host.filter['FORWARD']?.rules.at(-1) === '-A FORWARD -j TSFLANNEL-ROUTING';

describe('applying the host firewall', () => {
  test('enables forwarding only after all filters are installed', async () => {
    expect(await apply()).toBe('updated');
    expect(host.takeLog().at(-1)).toBe(`${FORWARDING}=1`);
    expect(hasRoutingFilter()).toBe(true);
    expect(host.nft).toContain('ct original ip daddr 10.5.1.0/24');
  });

  test('leaves forwarding off if the ingress filter cannot be installed', async () => {
    host.failing.set('iptables-restore', 'no');
    await apply();
    expect(host.sysctls.get(FORWARDING)).toBe('0');
  });

  test('installs the nftables table and leaves forwarding off if iptables cannot be read', async () => {
    host.failing.set('iptables-save', 'no');
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    expect(host.nft).toContain('ct original ip daddr 10.5.1.0/24');
    expect(host.sysctls.get(FORWARDING)).toBe('0');
    expect(firewall.problems).toMatchObject([
      { text: expect.stringMatching(/^Cannot read.*iptables-save failed/) },
    ]);
  });

  test('keeps the routing filter in nftables until a newly installed iptables has accepted it', async () => {
    await newFirewall(without('iptables')).apply(firewallConfig());
    host.failing.set('iptables-restore', 'no');
    await apply();
    expect(host.routing).toContain('chain tsf-from-lan');

    host.failing.clear();
    await apply();
    expect([host.routing, hasRoutingFilter()]).toEqual([null, true]);
  });

  test('reports a sysctl that cannot be written, and writes the others', async () => {
    const key = 'net/ipv4/conf/eth0/rp_filter';
    host = new FakeHost({ [key]: '1' });
    const write = host.write.bind(host);
    host.write = async (name, value) => {
      if (name === key) throw new TsflannelError(userError('sysctl-refused', 1, 'Read-only.', 'Mount it.'));
      await write(name, value);
    };
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    expect(host.sysctls.get(FORWARDING)).toBe('1');
    expect(firewall.problems).toMatchObject([{ code: 'sysctl-refused', severity: 'error' }]);
  });

  test('changes nothing on a correctly configured host, even after a restart', async () => {
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    host.takeLog();
    expect(await firewall.apply(firewallConfig())).toBe('unchanged');
    expect(host.takeLog()).toEqual(PASS);
    expect(await apply()).toBe('unchanged');
    expect(host.takeLog()).toEqual(PASS);
  });

  test('does not rewrite rules repeatedly when the tools print them in a different form', async () => {
    host.spell = (text) =>
      text.replaceAll('RELATED,ESTABLISHED', 'ESTABLISHED,RELATED').replaceAll(' != ', ' ne ');
    const firewall = newFirewall();
    expect(await firewall.apply(firewallConfig())).toBe('updated');
    expect(await firewall.apply(firewallConfig())).toBe('unchanged');
    host.nft = host.nft?.replace('192.0.2.13', '203.0.113.1') ?? null;
    expect(await firewall.apply(firewallConfig())).toBe('repaired');
    expect(host.nft).toContain('192.0.2.13');
    const more = firewallConfig({ families: [firewallFamily({ memberIps: [toIp('192.0.2.14')] })] });
    expect(await firewall.apply(more)).toBe('updated');
    expect(await firewall.apply(more)).toBe('unchanged');
  });

  test('does not mistake a concurrent change to new rules for a formatting difference', async () => {
    let isFlushed = false;
    const exec: Exec = async (argv, input) => {
      const result = await host.exec(argv, input);
      if (argv[0] === 'iptables-restore' && !isFlushed) {
        isFlushed = true;
        const empty = Object.entries(host.filter).map(([name, chain]) => [name, { ...chain, rules: [] }]);
        host.filter = Object.fromEntries(empty);
      }
      return result;
    };
    const firewall = newFirewall(exec);
    expect(await firewall.apply(firewallConfig())).toBe('updated');
    expect(host.filter['TSFLANNEL-FORWARD']?.rules).toEqual([]);
    expect(await firewall.apply(firewallConfig())).toBe('repaired');
    expect(host.filter['TSFLANNEL-FORWARD']?.rules).not.toEqual([]);
    expect(await firewall.apply(firewallConfig())).toBe('unchanged');
  });

  test('filters neither routing nor the subnet on a host that already had forwarding enabled', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    await apply();
    expect(hasRoutingFilter()).toBe(false);
    expect(host.nft).not.toContain('ct original ip daddr 10.5.1.0/24');
  });

  test('remembers that tsflannel enabled forwarding across a restart, but not across a reboot', async () => {
    await apply();
    host.filter = new FakeHost().filter;
    await apply();
    expect(hasRoutingFilter()).toBe(true);
    host = new FakeHost({ [FORWARDING]: '1', 'kernel/random/boot_id': 'b002' });
    await apply();
    expect(hasRoutingFilter()).toBe(false);
  });

  test('does not flush DOCKER-USER when Docker creates and fills it between the read and the write', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    host.beforeRestore = () => {
      host.filter = { ...host.filter, 'DOCKER-USER': { policy: '-', rules: ['-A DOCKER-USER -j RETURN'] } };
    };
    expect(await apply()).toBe('updated');
    expect(host.filter['DOCKER-USER']?.rules).toEqual([
      '-A DOCKER-USER -j TSFLANNEL-FORWARD',
      '-A DOCKER-USER -j RETURN',
    ]);
  });

  test('leaves the filter table unchanged if no accept rules are needed', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    const before = host.filter;
    await apply({ forwardRules: false });
    expect(host.filter).toEqual(before);
    expect(host.takeLog()).not.toContain('iptables-restore --noflush');
  });

  test('serializes concurrent calls', async () => {
    const firewall = newFirewall();
    const answers = await Promise.all([
      firewall.apply(firewallConfig()),
      firewall.apply(firewallConfig()),
      firewall.remove(),
    ]);
    expect(answers).toEqual(['updated', 'unchanged', { forwards: [], openBridges: [], hasPolicy: false }]);
    expect(host.nft).toBe(null);
  });

  test('reports which tool failed, with its error output', async () => {
    host.failing.set('nft', 'Error: Could not process rule: Operation not supported\n...');
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    expect(firewall.problems[0]?.text).toContain(
      'nft -f - failed with exit code 1: Error: Could not process rule: Operation not supported.',
    );
  });
});

describe('the gateway filter while nft cannot list the ruleset', () => {
  const config = firewallConfig({ families: [firewallFamily({ bridge: 'docker0' })] });
  const ADMITS_CLIENTS = 'iifname "wg0" accept';
  const ROUTER = `table inet router {
    chain forward {
      type filter hook forward priority filter; policy drop;
      ${ADMITS_CLIENTS}
    }
    chain out {
      type nat hook postrouting priority srcnat; policy accept;
      masquerade
    }
  }`;

  test('admits nobody after a restart, and the failure is reported until nft works', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    host.ruleset = null;
    const firewall = newFirewall();
    await firewall.apply(config);
    expect(host.nft).toContain('chain tsf-gateway {');
    expect(host.nft).not.toContain(ADMITS_CLIENTS);
    expect(firewall.protection.failures).toMatchObject([
      { text: expect.stringContaining('list ruleset failed') },
    ]);

    host.ruleset = ROUTER;
    await firewall.apply(config);
    expect(host.nft).toContain(ADMITS_CLIENTS);
    expect(firewall.protection.failures).toEqual([]);
  });

  test('keeps admitting the clients of the last listing', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    host.ruleset = ROUTER;
    const firewall = newFirewall();
    await firewall.apply(config);

    host.ruleset = null;
    expect(await firewall.apply(config)).toBe('unchanged');
    expect(host.nft).toContain(ADMITS_CLIENTS);
    expect(firewall.protection.failures).toHaveLength(1);
  });
});

describe("flannel's masquerade when the first read after a restart fails", () => {
  const config = firewallConfig({
    ipMasq: true,
    flannelRules: { opensTunnel: true, acceptsInIptables: true },
  });

  test('stays in the main table of a node without iptables', async () => {
    host = new FakeHost({ [FORWARDING]: '1' });
    await newFirewall(without('iptables')).apply(config);
    expect(host.nft).toContain('chain tsf-flannel-nat {');

    const timesOut: Exec = async (argv, input) =>
      argv.includes('chains')
        ? { code: 1, stdout: '', stderr: 'timed out' }
        : await without('iptables')(argv, input);
    const restarted = newFirewall(timesOut);
    await restarted.apply(config);
    expect(restarted.problems).toMatchObject([{ text: expect.stringMatching(/^Cannot read/) }]);
    expect(host.nft).toContain('chain tsf-flannel-nat {');
  });

  test('is not added to a main table that lacks it', async () => {
    host.failing.set('iptables-save', 'no');
    await newFirewall().apply(config);
    expect(host.nft).not.toContain('tsf-flannel-nat');
  });
});

describe('what the host lacks of iptables', () => {
  const ipv4 = firewallFamily();
  const ipv6 = firewallFamily({
    network: toCidr('fd00:5::/48'),
    subnet: toCidr('fd00:5:0:1::/64'),
    base: toIp('fd00:5:0:1::'),
    memberIps: [toIp('2001:db8::11')],
  });

  test.each([
    ['ip6tables', 'both families', undefined, [ipv4, ipv6]],
    ['iptables', 'both families', 'program', [ipv4, ipv6]],
    ['ip6tables', 'only IPv6', 'program', [ipv6]],
  ] as const)('without %s and with %s is %s', async (program, _, lack, families) => {
    const firewall = newFirewall(without(program));
    await firewall.apply(firewallConfig({ families }));
    expect(firewall.iptablesLacks).toBe(lack);
  });
});

describe('the traffic counter table', () => {
  const counted = ['10.5.3.0/24', '10.5.12.0/24'].map(toCidr);

  test('exists only while there is traffic to count, and a leftover one is removed', async () => {
    const firewall = newFirewall();
    expect(await firewall.apply(firewallConfig({ counted }))).toBe('updated');
    expect(host.traffic).toContain('elements = { 10.5.3.0, 10.5.12.0 }');
    expect(await firewall.apply(firewallConfig({ counted }))).toBe('unchanged');
    expect(await apply()).toBe('updated');
    expect([host.traffic, host.nft === null]).toEqual([null, false]);
    await firewall.apply(firewallConfig({ counted }));
    await remove();
    expect([host.traffic, host.nft]).toEqual([null, null]);
  });

  test('is reported, blocks nothing else and is not retried unchanged if the kernel rejects it', async () => {
    host.countsTraffic = false;
    const firewall = newFirewall();
    expect(await firewall.apply(firewallConfig({ counted }))).toBe('updated');
    expect(host.nft).not.toBe(null);
    expect(host.sysctls.get(FORWARDING)).toBe('1');
    expect(await firewall.apply(firewallConfig({ counted }))).toBe('unchanged');
    expect(firewall.problems).toMatchObject([{ code: 'traffic-not-counted', severity: 'warning' }]);
    expect(firewall.problems[0]?.text).toContain('Operation not supported');
    expect(firewall.carried()).toBe(null);
  });
});

describe('the reverse path filter', () => {
  const rp = (iface: string): string => `net/ipv4/conf/${iface}/rp_filter`;

  test('of a routed host stays strict until an uplink is known to lead to other hosts', async () => {
    host = new FakeHost({ [rp('mgmt')]: '1', [rp('up0')]: '1' });
    const values = (): unknown => ['mgmt', 'up0'].map((iface) => host.sysctls.get(rp(iface)));
    const routed = { ...firewallConfig(), iface: 'lo' };
    const firewall = newFirewall();
    await firewall.apply({ ...routed, uplinks: ['mgmt', 'up0'], areUplinksAssumed: true });
    expect(values()).toEqual(['1', '1']);
    await firewall.apply({ ...routed, uplinks: ['up0'] });
    expect(values()).toEqual(['1', '2']);
  });

  test.each([
    // all, interface, afterwards
    ['0', '0', '0'],
    ['0', '1', '2'],
    ['1', '0', '2'],
    ['1', '1', '2'],
    ['2', '1', '1'],
    ['1', '2', '2'],
  ])('with %s for all and %s on the interface: %s', async (all, before, after) => {
    host = new FakeHost({
      [rp('all')]: all,
      [rp('eth0')]: before,
      [rp('flannel.1')]: before,
      [rp('eth1')]: '1',
    });
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    expect(['eth0', 'flannel.1', 'eth1', 'all'].map((iface) => host.sysctls.get(rp(iface)))).toEqual([
      after,
      after,
      '1',
      all,
    ]);
    expect(await firewall.apply(firewallConfig())).toBe('unchanged');
    await firewall.remove();
    expect([host.sysctls.get(rp('eth0')), host.sysctls.get(rp('flannel.1'))]).toEqual([before, before]);
  });

  test('is made loose on a device that appears later, and teardown tolerates its removal', async () => {
    host = new FakeHost({ [rp('all')]: '1' });
    const firewall = newFirewall();
    await firewall.apply(firewallConfig());
    host.sysctls.set(rp('flannel.1'), '0');
    expect(await firewall.apply(firewallConfig())).toBe('repaired');
    expect(host.sysctls.get(rp('flannel.1'))).toBe('2');
    host.sysctls.delete(rp('flannel.1'));
    await firewall.remove();
    expect(host.sysctls.has(rp('flannel.1'))).toBe(false);
  });
});

describe('removing the host firewall', () => {
  test('disables forwarding before removing the ingress filter, even from another process', async () => {
    const before = host.filter;
    await apply();
    host.takeLog();
    await remove();
    expect(host.takeLog()).toEqual([
      // Finds the tunnel that the isolation table names.
      'nft --stateless',
      ...ISOLATION,
      ...RESTRICTIONS,
      ...['nft list', 'nft --terse', 'iptables-save', 'iptables-legacy-save', ...sourceNatOf('iptables')],
      ...[`${FORWARDING}=0`, 'nft --stateless', 'iptables-restore --noflush', 'nft --stateless'],
      // Our table goes; those for the fast path, counts and names were never there, and IPv6 has none of them.
      ...['nft --stateless', 'nft -f', 'nft --stateless'],
      ...['nft --terse', 'ip6tables-save', 'ip6tables -m', 'ip6tables-legacy-save'],
      ...[...sourceNatOf('ip6tables'), 'nft --stateless'],
      ...['nft --stateless', 'nft --stateless', 'nft --stateless', 'nft --stateless'],
    ]);
    expect([host.filter, host.nft]).toEqual([before, null]);
    expect(() => readFileSync(foundFile)).toThrow('ENOENT');
  });

  test('keeps forwarding and the ingress filter until the containers are gone', async () => {
    const before = host.filter;
    await apply();
    host.hasDocker0 = true;
    for (let time = 0; time < 2; time++) {
      expect(await remove()).toEqual({ forwards: [4], openBridges: [], hasPolicy: false });
      expect([host.sysctls.get(FORWARDING), hasRoutingFilter()]).toEqual(['1', true]);
      expect([host.filter['TSFLANNEL-FORWARD'], host.nft]).toEqual([undefined, null]);
    }
    host.hasDocker0 = false;
    expect(await remove()).toEqual({ forwards: [], openBridges: [], hasPolicy: false });
    expect([host.sysctls.get(FORWARDING), host.filter]).toEqual(['0', before]);
    expect(() => readFileSync(foundFile)).toThrow('ENOENT');
  });

  test('keeps a setting that was changed externally in the meantime', async () => {
    const key = 'net/ipv4/conf/eth0/rp_filter';
    host = new FakeHost({ [key]: '1' });
    await apply();
    host.sysctls.set(key, '0');
    await remove();
    expect(host.sysctls.get(key)).toBe('0');
  });

  test('does nothing if nothing was installed', async () => {
    const before = host.filter;
    await remove();
    expect([host.filter, host.nft, host.sysctls.get(FORWARDING)]).toEqual([before, null, '0']);
  });
});

describe("the file of the host's original settings", () => {
  test.each([
    ['invalid JSON', '{'],
    [
      'a value that tsflannel must not write',
      '{"formatVersion":1,"bootId":"b001","sysctls":{"net/ipv4/ip_forward":"x"},"filters":{}}',
    ],
    ['another version', '{"formatVersion":2}'],
  ])('with %s is rejected with a clear error, and nothing is changed', async (_, content) => {
    foundFile = new FileTree({ 'found.json': content }).path('found.json');
    await expect(apply()).rejects.toThrow(/found.json.* is corrupt/);
    await expect(remove()).rejects.toThrow(TsflannelError);
    expect(host.takeLog()).toEqual([]);
  });

  test('is readable only by its owner and records the original values', async () => {
    await apply();
    expect(JSON.parse(readFileSync(foundFile, 'utf8'))).toEqual({
      formatVersion: 1,
      bootId: 'b001',
      sysctls: { [FORWARDING]: '0' },
      filters: { 4: { dockerUserMissing: true, userJumpMissing: true, forwardPolicyAccept: false } },
    });
  });
});
