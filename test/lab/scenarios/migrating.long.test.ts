/**
 * Hosts that flannel connected are taken over one after the other, as docs/guides/migrating.md says: containers talk all the
 * time, also with those on hosts that have not moved yet. What flannel leaves on a host is created by hand here, exactly as
 * flanneld makes it: with host-gw, and with vxlan and DirectRouting, which is direct routes on one LAN and its device to
 * the host behind the router.
 */
import { chmodSync, copyFileSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { becomes, eventually, passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { addIpv6, fourHosts, routed, routeHas } from '../../support/lab/cluster.ts';
import type { Container, Host, Lab } from '../../support/lab/lab.ts';
import { orderedPairs, startTraffic, type Traffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const NETWORK = '10.5.0.0/16';
const NETWORK6 = 'fd05::/48';
const VXLAN = { Type: 'vxlan', DirectRouting: true };
const HOST_GW = { Type: 'host-gw' };
/** The longest ping that fits into a tunnel of IPv6 on a link of 1,500 bytes. */
const PING_BYTES = 1_382;
type Backend = typeof VXLAN | typeof HOST_GW;

/** A host that moves from flannel to tsflannel. */
interface Moving {
  readonly host: Host;
  readonly agent: Agent;
  /** The host's /24 without its last byte: `10.5.72`. */
  readonly net: string;
  readonly mac: string;
  /** The name of the host's L2 segment; hosts of one segment route to each other directly. */
  readonly segment: string;
  /** The host's IPv6 settings, in a network of both families. */
  readonly six: Six | null;
}

interface Six {
  readonly address: string;
  /** The prefix of the host's /64: `fd05:0:0:72`. */
  readonly net: string;
  readonly mac: string;
}

function moving(host: Host, net: string, mac: string, segment: string, six: Six | null = null): Moving {
  return { host, net, mac, segment, six, agent: new Agent(host) };
}

/** Creates the devices, routes, rules and subnet.env that flanneld leaves on a host, and some entries of the operator. */
async function flannel(own: Moving, all: readonly Moving[], backend: Backend): Promise<void> {
  const { host, net, mac, segment, six } = own;
  const others = all.filter((other) => other !== own);
  const device = [
    `link add flannel.1 address ${mac} type vxlan id 1 dev eth0 local ${host.address} dstport 8472 nolearning`,
    'link set flannel.1 mtu 1450 up',
    `address add ${net}.0/32 dev flannel.1`,
  ];
  await host.configure([
    ...(backend === VXLAN ? device : []),
    ...(six === null ? [] : flannelOfIpv6(six, segment, others)),
    ...others.flatMap((other) =>
      other.segment === segment
        ? [`route add ${other.net}.0/24 via ${other.host.address}`]
        : [
            `neighbour add ${other.net}.0 lladdr ${other.mac} dev flannel.1 nud permanent`,
            `route add ${other.net}.0/24 via ${other.net}.0 dev flannel.1 onlink`,
          ],
    ),
    // A route to a host that is gone, which flannel never removes.
    `route add 10.5.99.0/24 via ${host.address.replace(/\d+$/, '99')}`,
    'route add blackhole 10.5.98.0/24',
    // The operator's own routes, which the agent must leave alone.
    'route add 10.77.0.0/16 via 10.99.200.1 dev eth0 onlink',
    `route add ${others[0]?.net}.0/24 via ${others[0]?.host.address} dev eth0 onlink table 77`,
  ]);
  for (const other of others.filter((one) => one.segment !== segment)) {
    const entries = [['flannel.1', other.mac, other.host.address]];
    if (other.six !== null) entries.push(['flannel-v6.1', other.six.mac, other.six.address]);
    for (const [name = '', lladdr = '', dst = ''] of entries)
      await host.run(['bridge', 'fdb', 'add', lladdr, 'dev', name, 'dst', dst, 'self', 'permanent']);
  }
  await host.sysctl('net.ipv4.ip_forward', 1);
  if (six !== null) {
    await host.sysctl('net.ipv6.conf.all.forwarding', 1);
    const jump = '-A FORWARD -m comment --comment "flanneld forward" -j FLANNEL-FWD';
    const accept = `-A FLANNEL-FWD -s ${NETWORK6} -m comment --comment "flanneld forward" -j ACCEPT`;
    await host.run(['ip6tables-restore', '--noflush'], {
      input: `*filter\n:FORWARD DROP [0:0]\n:FLANNEL-FWD - [0:0]\n${jump}\n${accept}\nCOMMIT\n`,
    });
  }
  const masq = (rule: string): string => `-A FLANNEL-POSTRTG ${rule} -m comment --comment "flanneld masq"`;
  const forward = (rule: string): string => `-A FLANNEL-FWD ${rule} -m comment --comment "flanneld forward"`;
  const nat = [
    ':FLANNEL-POSTRTG - [0:0]',
    '-A POSTROUTING -s 192.0.2.0/24 -j MASQUERADE',
    '-A POSTROUTING -m comment --comment "flanneld masq" -j FLANNEL-POSTRTG',
    masq('-m mark --mark 0x4000/0x4000 -j RETURN'),
    masq(`-s ${net}.0/24 -d ${NETWORK} -j RETURN`),
    masq(`-s ${NETWORK} -d ${net}.0/24 -j RETURN`),
    masq(`! -s ${NETWORK} -d ${net}.0/24 -j RETURN`),
    masq(`-s ${NETWORK} ! -d 224.0.0.0/4 -j MASQUERADE --random-fully`),
    masq(`! -s ${NETWORK} -d ${NETWORK} -j MASQUERADE --random-fully`),
  ];
  const filter = [
    ':FORWARD DROP [0:0]',
    ':FLANNEL-FWD - [0:0]',
    '-A FORWARD -s 192.0.2.0/24 -j DROP',
    '-A FORWARD -m comment --comment "flanneld forward" -j FLANNEL-FWD',
    forward(`-s ${NETWORK} -j ACCEPT`),
    forward(`-d ${NETWORK} -j ACCEPT`),
  ];
  const input = `*nat\n${nat.join('\n')}\nCOMMIT\n*filter\n${filter.join('\n')}\nCOMMIT\n`;
  await host.run(['iptables-restore', '--noflush'], { input });
  writeFileSync(
    own.agent.subnetFile,
    `FLANNEL_NETWORK=${NETWORK}\nFLANNEL_SUBNET=${net}.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=true\n`,
  );
}

function flannelOfIpv6(own: Six, segment: string, others: readonly Moving[]): readonly string[] {
  return [
    `link add flannel-v6.1 mtu 1450 address ${own.mac} type vxlan id 1 dev eth0 local ${own.address} dstport 8472 nolearning`,
    'link set flannel-v6.1 up',
    `address add ${own.net}::/128 dev flannel-v6.1`,
    ...others.flatMap(({ six, ...other }) => {
      if (six === null) return [];
      if (other.segment === segment) return [`route add ${six.net}::/64 via ${six.address}`];
      return [
        `neighbour add ${six.net}:: lladdr ${six.mac} dev flannel-v6.1 nud permanent`,
        `route add ${six.net}::/64 via ${six.net}:: dev flannel-v6.1 onlink`,
      ];
    }),
  ];
}

/** The output of `etcdctl get --prefix /coreos.com/network`. */
function etcd(all: readonly Moving[], backend: Backend): string {
  const leases = all.map(({ net, mac, host, six }) => {
    const device = backend === VXLAN && { BackendData: { VNI: 1, VtepMAC: mac } };
    const device6 = six !== null && { BackendV6Data: { VNI: 1, VtepMAC: six.mac } };
    const data = { BackendType: backend.Type, ...device, ...device6 };
    const addresses = { PublicIP: host.address, PublicIPv6: six?.address ?? null };
    const key = `${net}.0-24${six === null ? '' : `&${six.net}::-64`}`;
    return `/coreos.com/network/subnets/${key}\n${JSON.stringify({ ...addresses, ...data })}\n`;
  });
  const both = all.some(({ six }) => six !== null) && { EnableIPv6: true, IPv6Network: NETWORK6 };
  const config = { Network: NETWORK, ...both, Backend: backend };
  return `/coreos.com/network/config\n${JSON.stringify(config, null, 2)}\n${leases.join('')}`;
}

/** Lists flannel's routes, rules and devices that are still on a host. */
async function leftovers({ host, six }: Moving): Promise<readonly string[]> {
  const routes = [
    await host.ip(`route show root ${NETWORK} proto boot`),
    await host.ip(`-6 route show root ${NETWORK6} proto boot`),
  ];
  const rules = [await host.run(['iptables-save']), await host.run(['ip6tables-save'])];
  const names = ['flannel.1', ...(six === null ? [] : ['flannel-v6.1'])];
  const devices = await Promise.all(names.map((name) => host.ip(`-oneline link show ${name}`)));
  return [
    ...routes.flatMap((text) => text.split('\n')).filter(Boolean),
    ...rules.flatMap((text) => text.split('\n')).filter((line) => /\bFLANNEL-|flanneld/.test(line)),
    ...devices.filter((line) => !line.includes('alias tsflannel:')),
  ];
}

/** Lists the operator's own routes and rules on a host. */
async function foreign({ host }: Moving): Promise<readonly string[]> {
  const tables = (await host.run(['iptables-save'])).split('\n');
  return [
    await host.ip('route show 10.77.0.0/16'),
    await host.ip('route show table 77'),
    ...tables.filter((line) => line.includes('192.0.2.0/24')),
  ];
}

/** Creates a container on every host, and has them all ping each other. */
async function talking(lab: Lab, all: readonly Moving[]): Promise<Traffic> {
  const made: Container[] = [];
  for (const { host, net, six } of all) {
    const addresses = { address: `${net}.2/24`, gateway: `${net}.1/24` };
    const second = six && { address: `${six.net}::2/64`, gateway: `${six.net}::1/64` };
    made.push(
      await lab.container(`c${host.name}`, host, { ...addresses, mtu: 1450, ...(second && { second }) }),
    );
  }
  return startTraffic(orderedPairs(made), { intervalMs: 25, size: PING_BYTES, dontFragment: true });
}

/** Sets flannel's state up on all hosts, and resolves with the path of the dump of etcd. */
async function underFlannel(lab: Lab, all: readonly Moving[], backend: Backend): Promise<string> {
  for (const one of all) await flannel(one, all, backend);
  const dump = join(lab.directory, 'flannel.dump');
  writeFileSync(dump, etcd(all, backend));
  return dump;
}

/** Subnet, host and state of each lease, as `first` knows it. */
async function leasesOf(first: Moving): Promise<readonly string[]> {
  const leases = await first.agent.leases();
  return leases.map(({ subnet, nodeName, state }) => `${subnet} ${nodeName} ${state}`).sort();
}

/** Checks that all hosts have moved with their subnets, that nothing of flannel's is left, and that no ping was lost. */
async function moved(all: readonly Moving[], traffic: Traffic): Promise<void> {
  await routed(all.map(({ agent }) => agent));
  for (const one of all) {
    await passes(`nothing of flannel's is left on ${one.host.name}`, async () =>
      expect(await leftovers(one)).toEqual([]),
    );
    expect(one.agent.subnet).toBe(`${one.net}.0/24`);
  }
  expect(await traffic.lost()).toBe(0);
}

describe('migration from flannel with direct routes and a tunnel', () => {
  let a: Moving;
  let b: Moving;
  let d: Moving;
  let all: readonly Moving[];
  let dump: string;
  let traffic: Traffic;

  useLab(async (lab) => {
    const hosts = await fourHosts(lab);
    await addIpv6(hosts);
    const six = (address: string, n: number): Six => ({
      address: `2001:db8:${address}`,
      net: `fd05:0:0:${n}`,
      mac: `02:66:00:00:00:${n}`,
    });
    a = moving(hosts.a, '10.5.11', 'c6:d2:32:6f:8f:44', 'near', six('1::11', 11));
    b = moving(hosts.b, '10.5.72', '0a:11:22:33:44:55', 'near', six('1::12', 72));
    d = moving(hosts.d, '10.5.140', '7e:66:77:88:99:aa', 'far', six('2::14', 99));
    all = [a, b, d];
    dump = await underFlannel(lab, all, VXLAN);
    traffic = await talking(lab, all);
  });

  test("flannel's devices and routes count as foreign unless a takeover is requested", async () => {
    const { exitCode, fix } = await a.agent.refused(['init', '--network', NETWORK]);
    expect([exitCode, fix]).toEqual([7, expect.stringContaining('--import-flannel')]);
  });

  test('the takeover is refused while flanneld runs, but its dry run succeeds', async () => {
    const path = join(a.host.directory, 'flanneld');
    copyFileSync('/bin/sleep', path);
    chmodSync(path, 0o755);
    const flanneld = a.host.start([path, '600']);
    const { exitCode } = await eventually('it is seen', async () => {
      const refusal = await a.agent.refused(['init', '--import-flannel', dump]);
      return refusal.code === 'flanneld-runs' ? refusal : undefined;
    });
    expect(exitCode).toBe(7);
    const files = readdirSync(a.agent.dataDir);
    const dry = await a.agent.cli(['init', '--import-flannel', dump, '--dry-run']);
    await flanneld.stop();
    expect(dry.code).toBe(0);
    expect(dry.stdout).toMatch(/\(this host\) +10\.5\.11\.0\/24, fd05:0:0:11::\/64 +10\.5\.11\.0\/24/);
    expect(dry.stdout).toContain('Stop flanneld');
    expect(readdirSync(a.agent.dataDir)).toEqual(files);
  });

  test('hosts migrate one by one without losing container packets', async () => {
    const before = await Promise.all(all.map(foreign));
    const { token } = await a.agent.init(['--import-flannel', dump]);
    await becomes('the leases', () => leasesOf(a), [
      '10.5.11.0/24 a active',
      `10.5.140.0/24 ${d.host.address} reserved`,
      `10.5.72.0/24 ${b.host.address} reserved`,
    ]);
    for (const { agent } of [b, d]) await agent.join(token, [a.host.address], ['--adopt-flannel']);
    await moved(all, traffic);
    expect(await Promise.all(all.map(foreign))).toEqual(before);
    for (const { host, mac, six } of all) {
      expect(await host.ip('link show flannel.1')).toContain(mac);
      expect(await host.ip('link show flannel-v6.1')).toContain(six?.mac);
    }
  });

  test('restarting an agent after the migration changes nothing', async () => {
    await d.agent.restart();
    expect(await d.host.ip('link show flannel.1')).toContain(d.mac);
    await becomes('the number of leases', async () => (await leasesOf(d)).length, 3);
  });
});

if (process.env['TSFLANNEL_TEST_LONG'] === '1')
  describe('migration from flannel with direct routes only', () => {
    let all: readonly Moving[];
    let dump: string;
    let traffic: Traffic;

    useLab(async (lab) => {
      const hosts = await fourHosts(lab);
      all = [moving(hosts.a, '10.5.11', '', 'near'), moving(hosts.b, '10.5.72', '', 'near')];
      dump = await underFlannel(lab, all, HOST_GW);
      traffic = await talking(lab, all);
    });

    test('a host that flannel knew by another address does not lose its subnet', async () => {
      const [a] = all;
      if (a === undefined) throw new Error('there are two hosts');
      const other = `${dump}.other`;
      writeFileSync(other, readFileSync(dump, 'utf8').replace(`"${a.host.address}"`, '"192.0.2.11"'));
      const { code, text } = await a.agent.refused(['init', '--import-flannel', other]);
      expect([code, text]).toEqual(['subnet-of-another-host', expect.stringContaining('192.0.2.11')]);
    });

    test('an unmigrated host is reachable without packet loss, although it does not reply to probes', async () => {
      const [a, b] = all;
      if (a === undefined || b === undefined) throw new Error('there are two hosts');
      const { token } = await a.agent.init(['--import-flannel', dump]);
      await passes('its silence is noticed', async () => {
        const { health, peers } = await a.agent.status();
        const paths = peers.map(({ name, path }) => `${name} ${path}`);
        expect([health, ...paths]).toEqual(['healthy', `${b.host.address} unproven`]);
      });
      await routeHas(a.host, '10.5.72.0/24', `via ${b.host.address} dev eth0`);
      await b.agent.join(token, [a.host.address], ['--adopt-flannel']);
      // The tunnel must not be used even for a moment, because host a may not accept its packets yet.
      expect(b.agent.program.stderr).not.toContain('its route is vxlan');
      await moved(all, traffic);
    });
  });
