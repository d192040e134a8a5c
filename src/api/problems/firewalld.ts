/** The `firewall-cmd` commands that problems advise. */
import { type Cidr, cidrFamily } from '../../lib/net/cidr.ts';
import { DOCKER_TERMS, type PlatformTerms } from './runtime-terms.ts';

/** How messages name firewalld's strict mode. See src/dataplane/firewall/strict-forwarding.ts. */
export const STRICT_FIREWALLD = 'firewalld has StrictForwardPorts=yes';
/** The most rules in one piece of advice. The rest are shown once the user has added these. */
const RULES_MAX = 4;
const HOST_POLICY = 'tsflannel-host';
/** The most flows in one piece of advice. The rest are shown once the user has permitted these. */
const FLOWS_MAX = 16;
/**
 * The priority of the policy for ranges: late, so that the administrator's own policies come first. Only the
 * zones' targets are overridden.
 */
const RANGES_PRIORITY = 30_000;

type Terms = Pick<PlatformTerms, 'name'>;

/** Forwarded connections from one address range to another, or to anywhere if `to` is null. */
export interface Flow {
  readonly from: Cidr;
  readonly to: Cidr | null;
}

interface DockerZoneSteps {
  readonly kind: 'docker-zone';
  /** The name of the policy to create; null if it exists. */
  readonly newPolicy: string | null;
  /**
   * The bridges that must be added to firewalld's zone `docker` for the policy to apply to them. Docker before 25.0.3
   * does not add those of internal networks.
   */
  readonly missingBridges: readonly string[];
}

/** The bridges to bind to a zone, without which firewalld 2 does not apply the policy to them. */
export interface ZoneSteps {
  readonly name: string;
  readonly isNew: boolean;
  readonly bridges: readonly string[];
  /** The host's ports that pods reach through the default zone, and would lose in this zone. Each as `22/tcp`. */
  readonly ports: readonly string[];
}

export interface RangeSteps {
  readonly kind: 'ranges';
  readonly policy: string;
  readonly isNew: boolean;
  /** Whether the host's subnet is on a CNI bridge. */
  readonly hasPods: boolean;
  readonly flows: readonly Flow[];
  readonly zone: ZoneSteps | null;
}

/** What firewalld lacks to forward container traffic. */
export type FirewalldSteps = DockerZoneSteps | RangeSteps;

export interface Permit {
  /**
   * The address for the forward-port rule. No packet is sent to it, so the rule changes no packet. The choice of
   * address hints at the rule's purpose.
   */
  readonly unused: string;
  /** The ports to permit, each as `80/tcp`, `5000-5010/udp` or `PORT/tcp`. */
  readonly ports: readonly string[];
  /** Whether the clients are programs of this host. */
  readonly isForHost: boolean;
}

/**
 * The commands that permit destination NAT for the ports in firewalld's strict mode. The only way is a firewalld
 * forward-port rule, which permits its port number for every address and protocol.
 */
export function permitAdvice({ unused, ports, isForHost }: Permit, terms: Terms = DOCKER_TERMS): string {
  const rules = ports.slice(0, RULES_MAX).map((each) => {
    const [port, protocol] = each.split('/');
    return `--add-rich-rule='rule family=ipv4 destination address=${unused} forward-port port=${port} protocol=${protocol} to-addr=${unused}'`;
  });
  const inPolicy = `--policy=${HOST_POLICY}`;
  const calls = isForHost
    ? [
        `--new-policy=${HOST_POLICY}`,
        `${inPolicy} --add-ingress-zone=HOST`,
        `${inPolicy} --add-egress-zone=ANY`,
        `${inPolicy} ${rules.join(' ')}`,
      ]
    : [rules.join(' ')];
  const effect = isForHost
    ? ' If that policy exists, skip the first three commands.'
    : ' A container that publishes such a port on this host is then open too.';
  return `${changeAdvice(calls, terms)}${effect}`;
}

export function forwardingAdvice(steps: FirewalldSteps, terms: Terms): string {
  if (steps.kind === 'docker-zone') return changeAdvice(dockerZoneCalls(steps), terms);
  const { isNew, zone, hasPods } = steps;
  if (!isNew && zone === null) return nowAndPermanently(ruleCalls(steps));
  const calls = [
    ...(isNew ? policyCalls(steps) : []),
    ...ruleCalls(steps),
    ...(zone === null ? [] : zoneCalls(zone)),
  ];
  const sentences = [changeAdvice(calls, terms)];
  if (hasPods) sentences.push('Then recreate the pods, because a reload can remove their NAT rules.');
  if (hasPods && zone !== null)
    sentences.push(`Pods then reach only those ports of this host that the zone ${zone.name} has.`);
  return sentences.join(' ');
}

/** Whether a quoted rule is in firewalld's table. */
export function isFirewalldRule(rule: string): boolean {
  return rule.startsWith('nft inet firewalld:');
}

/**
 * The advice to apply each change both now and permanently. That avoids a reload, which would remove the container
 * runtime's rules.
 */
export function nowAndPermanently(calls: readonly string[]): string {
  const commands = calls.map((options) => `"firewall-cmd ${options}", "firewall-cmd --permanent ${options}"`);
  return `Run ${commands.join(', ')}.`;
}

/** The advice to make permanent changes and reload firewalld. Each call is the options of one `firewall-cmd`. */
function changeAdvice(calls: readonly string[], terms: Terms): string {
  const commands = calls.map((options) => `"firewall-cmd --permanent ${options}"`).join(', ');
  // A reload removes the runtime's rules. Docker restores them by itself.
  const restore =
    terms.name === 'Podman' ? `, then "podman network reload --all" to restore Podman's rules` : '';
  return `Run ${commands} and "firewall-cmd --reload"${restore}.`;
}

function dockerZoneCalls({ newPolicy, missingBridges }: DockerZoneSteps): readonly string[] {
  const interfaces = missingBridges.map((bridge) => `--add-interface=${bridge}`);
  return [
    ...(newPolicy === null ? [] : dockerPolicyCalls(newPolicy)),
    ...(interfaces.length === 0 ? [] : [`--zone=docker ${interfaces.join(' ')}`]),
  ];
}

function dockerPolicyCalls(policy: string): readonly string[] {
  return [
    `--new-policy=${policy}`,
    `--policy=${policy} --set-target=ACCEPT`,
    `--policy=${policy} --add-ingress-zone=ANY`,
    `--policy=${policy} --add-egress-zone=docker`,
  ];
}

/**
 * The `firewall-cmd` options that create the policy for ranges. firewalld's zone ANY excludes the host
 * itself, so the policy opens none of the host's ports.
 */
function policyCalls({ policy }: RangeSteps): readonly string[] {
  return [
    `--new-policy=${policy}`,
    `--policy=${policy} --set-priority=${RANGES_PRIORITY}`,
    `--policy=${policy} --add-ingress-zone=ANY`,
    `--policy=${policy} --add-egress-zone=ANY`,
  ];
}

function zoneCalls({ name, isNew, bridges, ports }: ZoneSteps): readonly string[] {
  const interfaces = bridges.map((bridge) => `--add-interface=${bridge}`);
  const openings = ports.map((port) => `--add-port=${port}`);
  return [
    ...(isNew ? [`--new-zone=${name}`] : []),
    `--zone=${name} ${interfaces.join(' ')}`,
    ...(openings.length === 0 ? [] : [`--zone=${name} ${openings.join(' ')}`]),
  ];
}

function ruleCalls({ policy, flows }: RangeSteps): readonly string[] {
  return flows.slice(0, FLOWS_MAX).map((flow) => `--policy=${policy} --add-rich-rule='${richRule(flow)}'`);
}

function richRule({ from, to }: Flow): string {
  const destination = to === null ? '' : ` destination address=${to}`;
  return `rule family=ipv${cidrFamily(from)} source address=${from}${destination} accept`;
}
