/** Problems of a host's firewall that only pods have. */
import { type Cidr, cidrFamily, toCidr } from '../../lib/net/cidr.ts';
import { type Ip, toIp } from '../../lib/net/ip.ts';
import { commandWord, define } from './definition.ts';
import { type FirewalldSteps, forwardingAdvice, isFirewalldRule } from './firewalld.ts';
import { BRIDGE_MODULE_SOURCE, INSTALL_MODULES } from './kernel-modules.ts';
import { iptablesPosition, keepAdvice, nftPosition, type RulePlace } from './rule-place.ts';

export interface BlockedPods {
  readonly rule: string;
  readonly place: RulePlace;
  readonly bridge: string;
  /** The cluster's network. The advised rules match it, so that they outlast a change of the host's subnet. */
  readonly range: Cidr;
  /** The interfaces that lead to the internet and to the other hosts. */
  readonly exits: readonly string[];
  /** Whether the rule selects the pods by address or bridge. */
  readonly namesPods: boolean;
  /** True if the kernel has no modules for iptables. */
  readonly lacksModules?: boolean;
  readonly firewalld: FirewalldSteps | null;
}

/** Why traffic between pods cannot skip a drop in DOCKER-USER. Both rules are given as commands. */
export interface BlockedDetour {
  /** The rule of DOCKER-USER that drops packets, directly or in a chain that it jumps to, without selecting pods. */
  readonly drop: string;
  /** A later rule that matches an ipset, or is a native nftables rule. */
  readonly obstacle: string;
}

/** A member that the final drop of DOCKER-USER keeps from the pods. The rules are given as commands. */
export interface BlockedMember {
  readonly member: Ip;
  readonly drop: string;
  /** The rule of FORWARD that an accept before the drop would skip. */
  readonly filter: string;
  /** The start of a command that inserts a rule before the drop. */
  readonly insertion: string;
  readonly range: Cidr;
}

const MODULE_FILE = '/etc/modules-load.d/br_netfilter.conf';
/** The advised sysctl file. It sorts after 99-sysctl.conf, so that it overrides /etc/sysctl.conf at boot. */
const SYSCTL_FILE = '/etc/sysctl.d/99-tsflannel-pods.conf';

export const POD_FIREWALL_PROBLEMS = {
  'bridge-netfilter-off': define({
    title: 'kube-proxy needs br_netfilter',
    severity: 'error',
    check: 'D04',
    examples: [{ isLoaded: false, settings: ['net.bridge.bridge-nf-call-iptables'] as readonly string[] }],
    text: ({ isLoaded }) =>
      `The kernel module br_netfilter is ${isLoaded ? 'switched off' : 'not loaded'}, so pods get no reply from a Service whose pod is on the same node. That includes the cluster's DNS.`,
    fix: ({ settings, isLoaded }) => {
      const commands = [
        'modprobe br_netfilter',
        `echo br_netfilter >${MODULE_FILE}`,
        ...settings.map((setting) => `echo ${setting}=1 >>${SYSCTL_FILE}`),
        `sysctl -p ${SYSCTL_FILE}`,
      ];
      const source = isLoaded ? '' : ` ${BRIDGE_MODULE_SOURCE}`;
      return `${runOnNode(commands)}${source} The firewall then filters the traffic within every bridge, also between virtual machines.`;
    },
  }),
  'pod-exemption-blocked': define<BlockedDetour, 'forwarding-blocked'>({
    title: 'Pods cannot skip a drop in DOCKER-USER',
    severity: 'warning',
    isAdvisory: true,
    check: 'D04',
    explainedBy: ['forwarding-blocked'],
    examples: [
      {
        drop: 'iptables -A DOCKER-USER -i eth0 -p tcp -j DROP',
        obstacle: 'iptables -A DOCKER-USER -m set --match-set banned src -j DROP',
      },
    ],
    text: ({ drop }) => `A firewall rule (${drop}) names no pod, but may drop traffic between pods.`,
    fix: detourAdvice,
  }),
  'pod-members-blocked': define<BlockedMember, 'forwarding-blocked'>({
    title: 'Other hosts cannot reach the pods',
    severity: 'warning',
    isAdvisory: true,
    check: 'D04',
    explainedBy: ['forwarding-blocked'],
    examples: [
      {
        member: toIp('10.0.0.12'),
        drop: 'iptables -t filter -A DOCKER-USER -j DROP',
        filter: 'iptables -A FORWARD -j KUBE-ROUTER-FORWARD',
        insertion: 'iptables -I DOCKER-USER 4',
        range: toCidr('10.5.0.0/16'),
      },
    ],
    text: ({ member, drop, filter }) =>
      `A firewall rule (${drop}) drops connections from the host ${member} to this host's pods. tsflannel does not accept them earlier, because they would then skip a later rule (${filter}).`,
    fix: ({ insertion, member, range }) =>
      `${runOnNode([`${insertion} -s ${member} -d ${range} -j RETURN`])} Do so for each host that needs pods, or for their range, and add the rule to your firewall's file.`,
  }),
  'pod-outbound-blocked': define<BlockedPods, 'forwarding-blocked'>({
    title: "Firewall drops the pods' outbound connections",
    severity: ({ namesPods }) => (namesPods ? 'warning' : 'error'),
    check: 'D04',
    explainedBy: ['forwarding-blocked'],
    examples: [
      {
        rule: 'iptables -t filter -A FORWARD -j REJECT',
        place: { tool: 'iptables', table: 'filter', chain: 'FORWARD', index: 2 },
        bridge: 'cni0',
        range: toCidr('10.5.0.0/16'),
        exits: ['eth0'],
        namesPods: false,
        firewalld: null,
      },
    ],
    text: ({ rule, bridge, range }) =>
      `A firewall rule (${rule}) drops IPv${cidrFamily(range)} connections from the pods on ${bridge} to external networks.`,
    fix: (facts, terms) =>
      facts.firewalld === null ? outboundAdvice(facts) : forwardingAdvice(facts.firewalld, terms),
  }),
};

export function detourAdvice({ drop, obstacle }: BlockedDetour): string {
  return `Pods cannot skip the drop while a rule with a set, or a native rule, follows it. Move that rule (${obstacle}) to a place in DOCKER-USER before this one (${drop}), also in your firewall's file. If the moved rule permits traffic, that traffic then skips the drop too.`;
}

function outboundAdvice(given: BlockedPods): string {
  const { rule, place, range, namesPods } = given;
  if (namesPods) return 'If the pods need external networks, remove the rule.';
  if (isFirewalldRule(rule))
    return 'Look for a policy that rejects the packets: "firewall-cmd --list-all-policies".';
  if (given.lacksModules && place.tool !== 'nft') return INSTALL_MODULES;

  const bridge = commandWord(given.bridge, 'BRIDGE');
  const exits = given.exits.map((exit) => commandWord(exit, 'INTERFACE'));
  if (/ -A ufw6?-reject-forward /.test(rule))
    return runOnNode(exits.map((exit) => `ufw route allow in on ${bridge} out on ${exit} from ${range}`));
  const facts = { ...given, bridge, exits };
  const commands = place.tool === 'nft' ? nftCommands(facts) : iptablesCommands(facts);
  return `${runOnNode(commands)} ${keepAdvice(place)}`;
}

function iptablesCommands({ place, bridge, range, exits }: BlockedPods): readonly string[] {
  const matches = [
    ...exits.map((exit) => `-s ${range} -i ${bridge} -o ${exit}`),
    `-o ${bridge} -m conntrack --ctstate RELATED,ESTABLISHED`,
  ];
  return matches.map((match) => `${iptablesPosition(place)} ${match} -j ACCEPT`);
}

function nftCommands({ place, bridge, range, exits }: BlockedPods): readonly string[] {
  const source = `${cidrFamily(range) === 4 ? 'ip' : 'ip6'} saddr ${range}`;
  const matches = [
    ...exits.map((exit) => `${source} iifname ${bridge} oifname ${exit}`),
    `oifname ${bridge} ct state established,related`,
  ];
  return matches.map((match) => `${nftPosition(place)} ${match} accept`);
}

/** The advice to run commands on the node, and not in the agent's pod, where they would fail or not last. */
function runOnNode(commands: readonly string[]): string {
  return `As root on the node, run ${commands.map((command) => `"${command}"`).join(', ')}.`;
}
