/** Runs our firewall in the test process against a host of the lab, with the real tools and sysctls of its namespace. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { HostFirewall } from '../../../src/dataplane/firewall/host-firewall.ts';
import type { HostInterfaces } from '../../../src/dataplane/firewall/inspection/routing-zones.ts';
import type { FirewallConfig, FirewallFamily } from '../../../src/dataplane/firewall/rules/config.ts';
import { cidrBase, cidrFamily, hostCidr, parseCidr, toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { type Mac, parseMac } from '../../../src/lib/net/mac.ts';
import { type Exec, exec, output } from '../../../src/linux/firewall/exec.ts';
import type { RulesetWatch } from '../../../src/linux/firewall/ruleset-watch.ts';
import type { NftablesCounters } from '../../../src/linux/netlink/firewall/nftables.ts';
import { NetlinkKernel } from '../../../src/linux/netlink/routing/kernel.ts';
import type { Sysctls } from '../../../src/linux/proc/sysctl.ts';
import { firewallConfig, firewallFamily } from '../samples/firewall-config.ts';
import { inNamespace } from './in-namespace.ts';
import type { Container, Host, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';
import { listen } from './sockets.ts';

export const MEMBERS: readonly string[] = ['10.99.1.11', '10.99.1.12'];

export type IptablesVariant = 'nft' | 'legacy';

export interface LabFirewall {
  readonly firewall: HostFirewall;
  /** The commands that the firewall has run. Tests may empty the list. */
  readonly commands: string[];
}

/** A new firewall, as a newly started agent has it: it remembers only what found.json holds. */
export function firewallOn(
  host: Host,
  variant: IptablesVariant = 'nft',
  watch: RulesetWatch | null = null,
  counters: NftablesCounters | null = null,
  tools: Exec = toolsOf(host, variant),
  sysctls: Sysctls = sysctlsOf(host),
): LabFirewall {
  const commands: string[] = [];
  const firewall = new HostFirewall({
    foundFile: join(host.directory, 'run', 'firewall.json'),
    watch,
    counters,
    exec: (argv, input) => {
      commands.push(argv.join(' '));
      return tools(argv, input);
    },
    sysctls,
    interfaces: () => interfacesOf(host),
  });
  return { firewall, commands };
}

/** Runs firewall tools in a host on which update-alternatives has chosen this kind of iptables. */
export function toolsOf(host: Namespace, variant: IptablesVariant): Exec {
  return ([tool = '', ...args], input) =>
    inNamespace(host.netns, () =>
      exec(
        [join(host.tools, tool.replace(/^(ip6?tables)(?!-legacy|-nft)/, `$1-${variant}`)), ...args],
        input,
      ),
    );
}

/** Runs a firewall tool that must succeed. The words of `command` are separated by blanks. */
export function runTool(host: Namespace, command: string, input?: string): Promise<string> {
  return output(toolsOf(host, 'nft'), command.split(' '), input);
}

/** Runs iptables once for each line. It waits for the lock of iptables-legacy, which all tests of this machine share. */
export async function iptables(
  host: Namespace,
  variant: IptablesVariant,
  ...lines: readonly string[]
): Promise<string> {
  let printed = '';
  for (const line of lines) printed += await runTool(host, `iptables-${variant} --wait ${line}`);
  return printed;
}

export async function interfacesOf(host: Namespace): Promise<HostInterfaces> {
  const kernel = inNamespace(host.netns, () => NetlinkKernel.open());
  try {
    return await kernel.interfaces();
  } finally {
    kernel.close();
  }
}

/** The sysctls of a namespace. /proc/sys/net shows those of the thread that opens it. */
export function sysctlsOf(host: Namespace): Sysctls {
  return {
    async read(key) {
      const path = `/proc/sys/${key}`;
      return inNamespace(host.netns, () => (existsSync(path) ? readFileSync(path, 'utf8').trim() : null));
    },
    async write(key, value) {
      inNamespace(host.netns, () => writeFileSync(`/proc/sys/${key}`, value));
    },
  };
}

/** The configuration of the host that has `subnet`. The network is 10.5.0.0/16, and member N has 10.5.N.0/24. */
export function labConfig(
  subnet: string,
  members: readonly string[],
  more: Partial<FirewallConfig> = {},
): FirewallConfig {
  const own = toCidr(subnet);
  const family = firewallFamily({ subnet: own, base: cidrBase(own), memberIps: members.map(toIp) });
  const peers = members
    .map((_, i) => toCidr(`10.5.${i + 1}.0/24`))
    .filter((lease) => lease !== own)
    .flatMap((lease) => ['eth0', 'flannel.1'].map((iface) => ({ subnet: lease, iface, mac: null })));
  return firewallConfig({ families: [family], peers, ...more });
}

/** Adds addresses or ranges to the allowed sources of their families. */
export function allowing(config: FirewallConfig, ...sources: readonly string[]): FirewallConfig {
  const ranges = sources.map((source) => parseCidr(source) ?? hostCidr(toIp(source)));
  const families = config.families.map((family) => {
    const allowedSources = ranges.filter((range) => cidrFamily(range) === cidrFamily(family.network));
    return allowedSources.length === 0 ? family : { ...family, allowedSources };
  });
  return { ...config, families };
}

/** Adds IPv6 and marks on probes to the configuration of member N, which has fd00:5:0:N::/64. */
export function withIpv6(config: FirewallConfig, member: number): FirewallConfig {
  const family: FirewallFamily = {
    network: toCidr('fd00:5::/48'),
    subnet: toCidr(`fd00:5:0:${member}::/64`),
    base: toIp(`fd00:5:0:${member}::`),
    memberIps: ['fd00:99:1::11', 'fd00:99:1::12'].map(toIp),
    tunnel: { device: 'flannel-v6.1', membersOnly: { vni: 1, port: 8472 } },
  };
  return { ...config, families: [...config.families, family], hasProbes: true };
}

/**
 *     host a, 10.5.1.0/24 ─┐
 *                          ├─ one L2 ─ external host, which routes to both leases and listens
 *     host b, 10.5.2.0/24 ─┘
 */
export interface TwoHosts {
  readonly a: Host;
  readonly b: Host;
  readonly externalHost: Host;
}

/** Creates the two MEMBERS with routes to each other's lease, and the external host. */
export async function twoHosts(lab: Lab): Promise<TwoHosts> {
  const l2 = await lab.l2('x');
  const host = (name: string, number: number) => lab.host(name, { l2, address: `10.99.1.${number}/24` });
  const [a, b, externalHost] = await Promise.all([host('a', 11), host('b', 12), host('o', 99)]);
  await Promise.all([
    a.configure(['address add 10.5.1.0/32 dev lo', 'route add 10.5.2.0/24 via 10.99.1.12 src 10.5.1.0']),
    b.configure(['address add 10.5.2.0/32 dev lo', 'route add 10.5.1.0/24 via 10.99.1.11 src 10.5.2.0']),
    externalHost.configure(['route add 10.5.1.0/24 via 10.99.1.11', 'route add 10.5.2.0/24 via 10.99.1.12']),
  ]);
  await listen(externalHost);
  return { a, b, externalHost };
}

/** Creates a container without an engine on the lease of member N. It has 10.5.N.2, and listens. */
export async function plainContainer(lab: Lab, host: Host, member: number): Promise<Container> {
  const container = await lab.container(`c${host.name}`, host, {
    address: `10.5.${member}.2/24`,
    gateway: `10.5.${member}.1/24`,
  });
  await listen(container);
  return container;
}

export async function macOf(host: Host): Promise<Mac> {
  const mac = parseMac((await host.run(['cat', '/sys/class/net/eth0/address'])).trim());
  if (mac === undefined) throw new Error(`${host.name}: eth0 has no MAC`);
  return mac;
}

/** The header of a VXLAN packet. Our VNI is 1. */
export function vxlanHeader(vni: number): Uint8Array {
  return Uint8Array.of(8, 0, 0, 0, 0, 0, vni, 0);
}

/** All rules of a host without counters: those of nftables, and those that the given iptables-save tools print. */
export async function allRules(host: Namespace, ...saves: readonly string[]): Promise<string> {
  const outputs = await Promise.all(
    ['nft --stateless list ruleset', ...saves].map((command) => runTool(host, command)),
  );
  return outputs
    .join('')
    .replaceAll(/^#.*\n/gm, '')
    .replaceAll(/ \[\d+:\d+\]$/gm, '')
    .replaceAll(/counter packets \d+ bytes \d+/g, 'counter');
}
