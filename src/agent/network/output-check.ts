/**
 * Checks which of this host's outgoing packets to peers its own firewall drops. Reports the drops, and tells the
 * diagnosis of a lost path whether the path's probes could leave this host.
 */
import { setImmediate } from 'node:timers/promises';
import { PATH_KINDS, type PathKind } from '../../api/path-kinds.ts';
import { problem } from '../../api/problems/catalogue.ts';
import { isPathUp, type Problem } from '../../api/status.ts';
import { type Lease, leaseSide, subnetOf, subnetsOf } from '../../cluster/state/leases/lease.ts';
import { shownAddress } from '../../cluster/state/members/address-claims.ts';
import type { NodeId } from '../../cluster/state/members/node-id.ts';
import { networkFamilies, subnetRange } from '../../config/network-config.ts';
import type { DataPlane } from '../../dataplane/data-plane.ts';
import type { Ruleset } from '../../dataplane/firewall/inspection/evaluator.ts';
import { hostAddress } from '../../dataplane/interface/interface-selection.ts';
import { uplinkTo } from '../../dataplane/interface/uplink-to.ts';
import { PATH_TRAITS, type PathId } from '../../dataplane/paths/path-setup.ts';
import type { DetailedPath } from '../../dataplane/paths/peer-paths.ts';
import { tunnelOf } from '../../dataplane/tunnels/tunnel-of.ts';
import {
  agentDrops,
  type Drops,
  type DropsToPeer,
  onlyProbesDrop,
  type PathDrops,
  probeDrops,
  type RulesByFamily,
  tunnelDrops,
  type Way,
} from '../../diagnose/host/closed-output.ts';
import { type FirewallReader, linkSubnets } from '../../diagnose/host/read-closed-ports.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { TsflannelError } from '../../lib/errors.ts';
import { type Cidr, cidrBase, cidrContains, cidrFamily, hostCidr } from '../../lib/net/cidr.ts';
import type { Family } from '../../lib/net/ip.ts';
import type { RuleChanges } from '../../linux/firewall/ruleset-watch.ts';
import { KernelError } from '../../linux/kernel.ts';
import { IP_PROTOCOL } from '../../linux/netlink/conntrack/conntrack.ts';
import type { HostKernel, System } from '../../linux/system.ts';

const CHECK_MS = 30_000;
/** How long rule changes are collected before a check. Every start of a container causes some. */
const RECHECK_MS = 5_000;
/** The shorter delay while a drop is reported, or a path is not up. */
const URGENT_MS = 1_000;
/** How many peers are checked as a sample of those whose paths work. */
const SAMPLED_PEERS_MAX = 8;
/**
 * How many peers with a dead path are examined although their probes leave this host. The limit is needed because a
 * site failure leaves hundreds of such peers.
 */
const DEAD_PEERS_MAX = 32;

interface OutputCheckOptions {
  readonly system: Pick<System, 'findConntrackEntry'>;
  readonly kernel: Pick<HostKernel, 'lookup'>;
  readonly nameOf: (host: NodeId) => string;
  /** Whether a peer still runs flanneld, which replies to no agent probe. */
  readonly runsFlannel: ((host: NodeId) => boolean) | undefined;
  readonly dataPlane: DataPlane;
  readonly firewallReader: FirewallReader;
  readonly ruleChanges: Pick<RuleChanges, 'onChange'>;
  /** The port on which the agents talk to each other; 0 if they do not. */
  readonly port: number;
}

/** The result for one peer. */
interface PeerDrops {
  readonly paths: ReadonlyMap<PathId, PathDrops>;
  readonly agent: Drops;
}

/** The firewall rules, paths and link subnets, read once for each check. */
interface Reading {
  readonly rules: RulesByFamily;
  readonly paths: ReadonlyMap<Cidr, DetailedPath>;
  readonly linkSubnets: readonly Cidr[];
}

export class OutputCheck extends PeriodicCheck {
  readonly #options: OutputCheckOptions;
  #peers: ReadonlyMap<Cidr, PeerDrops> = new Map();
  #wasFiltered = false;

  constructor(options: OutputCheckOptions) {
    super({ intervalMs: CHECK_MS });
    this.#options = options;
    this.untilClosed(
      options.ruleChanges.onChange(() => this.wake(this.problems.length > 0 ? URGENT_MS : RECHECK_MS)),
    );
  }

  /** Checks soon if a path is not up, because its diagnosis needs the result. To be called when paths have changed. */
  notePaths(): void {
    const { current, filtered } = this.#options.dataPlane.paths;
    const isFiltered = filtered.size > 0;
    // At the first dropped probe the check runs at once, so that it ends before the path counts as down.
    if (isFiltered && !this.#wasFiltered) this.wake();
    else if (isFiltered || this.#wasFiltered || current.values().some(({ state }) => !isPathUp(state)))
      this.wake(URGENT_MS);
    this.#wasFiltered = isFiltered;
  }

  /** The firewall's drops towards a subnet: on the path in use, and on connections to the agent of its host. */
  dropsTo(subnet: Cidr): DropsToPeer {
    const { paths } = this.#options.dataPlane;
    const kind = paths.current.get(subnet)?.kind ?? null;
    const { paths: ofPaths, agent = [] } = this.#peers.get(subnet) ?? {};
    const path = kind === null ? undefined : ofPaths?.get(`${subnet} ${kind}`);
    // Ignore rules against probes unless the kernel has refused to send a probe. A probe flow that is older than the
    // rule still passes as an established connection, so the rule does not explain its loss.
    const haveLeft = kind !== null && !paths.filtered.has(`${subnet} ${kind}`);
    return { kind, path: path && haveLeft ? { ...path, probes: [] } : path, agent };
  }

  /** Whether the firewall drops the probes to a subnet, while the tunnel's or the containers' packets can leave. */
  dropsOnlyProbes(subnet: Cidr): boolean {
    return onlyProbesDrop(this.dropsTo(subnet).path) !== null;
  }

  protected async find(): Promise<readonly Problem[]> {
    const { dataPlane, nameOf, firewallReader } = this.#options;
    const { detailed } = dataPlane.paths;
    const examined = peersToExamine(dataPlane.snapshot?.peers ?? [], detailed, dataPlane.paths.filtered);
    const rules: RulesByFamily = examined.length === 0 ? new Map() : await this.#readRules();
    const reading = { rules, paths: detailed, linkSubnets: linkSubnets(firewallReader) };

    const peers = new Map<Cidr, PeerDrops>();
    const found: { readonly name: string; readonly drops: Drops }[] = [];
    for (const peer of examined) {
      // Yield to the event loop: examining a thousand peers takes a third of a second, too long to block Raft and
      // DNS.
      await setImmediate();
      const result = await this.#examine(reading, peer);
      for (const subnet of subnetsOf(peer)) peers.set(subnet, result);
      const ofPaths = [...result.paths.values()].flatMap(({ probes, tunnel }) => [...probes, ...tunnel]);
      const drops = [...ofPaths, ...result.agent];
      if (drops.length > 0) found.push({ name: nameOf(peer.nodeId), drops });
    }
    this.#peers = peers;
    const paths = [...peers.values()].flatMap((peer) => [...peer.paths]);
    dataPlane.paths.setUnprobed(new Set(paths.flatMap(([id, drops]) => (onlyProbesDrop(drops) ? id : []))));

    if (found.length === 0) return [];
    const names = [...new Set(found.map(({ name }) => name))];
    return [problem('host-firewall-limits-output', { names, drops: found.flatMap(({ drops }) => drops) })];
  }

  /** The rules of each family; none if they cannot be read. Another part of the agent reports that failure. */
  async #readRules(): Promise<RulesByFamily> {
    const { dataPlane, firewallReader } = this.#options;
    const rules = new Map<Family, Ruleset>();
    try {
      for (const family of dataPlane.snapshot ? networkFamilies(dataPlane.snapshot.config) : [])
        rules.set(family, await firewallReader.readRules(family));
    } catch (error) {
      if (!(error instanceof TsflannelError)) throw error;
    }
    return rules;
  }

  async #examine(reading: Reading, peer: Lease): Promise<PeerDrops> {
    const paths = new Map<PathId, PathDrops>();
    for (const subnet of subnetsOf(peer))
      for (const kind of PATH_KINDS) {
        const { state = 'impossible' } = reading.paths.get(subnet)?.byKind[kind] ?? {};
        const drops = state === 'impossible' ? null : await this.#pathDrops(reading, peer, subnet, kind);
        if (drops !== null) paths.set(`${subnet} ${kind}`, drops);
      }

    // The agents connect in the first family, and a host behind NAT accepts no connection.
    const { port } = this.#options;
    const [family] = reading.rules.keys();
    const isDialled = port !== 0 && family !== undefined && !peer.attributes.behindNat;
    const way = isDialled ? await this.#wayToHost(reading, peer, family) : null;
    return { paths, agent: way === null ? [] : agentDrops(reading.rules, way, port) };
  }

  async #pathDrops(reading: Reading, peer: Lease, subnet: Cidr, kind: PathKind): Promise<PathDrops | null> {
    const { dataPlane, runsFlannel } = this.#options;
    const { snapshot, paths } = dataPlane;
    const family = cidrFamily(subnet);
    const own = snapshot?.own && subnetOf(snapshot.own, family);
    const range = snapshot && subnetRange(snapshot.config, family)?.network;
    const tunnel = snapshot && kind !== 'direct' ? tunnelOf(snapshot.config) : null;
    const outer = await this.#wayToHost(reading, peer, tunnel?.outerFamily(family) ?? family);
    if (!own || !range || outer === null) return null;

    const way = {
      src: cidrBase(own),
      dst: cidrBase(subnet),
      out: tunnel?.device(family) ?? outer.out,
      range,
    };
    const hasAgentProbes = paths.agentProbes?.isListening === true && !runsFlannel?.(peer.nodeId);
    const isRefused = paths.filtered.has(`${subnet} ${kind}`);
    const probes = probeDrops(reading.rules, way, PATH_TRAITS[kind].probes, hasAgentProbes, isRefused);
    if (tunnel === null) return { probes, tunnel: [], passage: 'open' };

    const isReply = tunnel.isEncrypted && (peer.attributes.behindNat || this.#isTracked(outer, tunnel.port));
    return { probes, ...tunnelDrops(reading.rules, outer, tunnel, isReply ? 'established' : 'new') };
  }

  /**
   * The addresses and interface of packets to the peer's announced address; null if either host has no address in this
   * family.
   */
  async #wayToHost({ linkSubnets }: Reading, peer: Lease, family: Family): Promise<Way | null> {
    const { dataPlane, kernel } = this.#options;
    const { host } = dataPlane;
    const src = host && hostAddress(host, family);
    const dst = shownAddress(leaseSide(peer, family)?.publicIp);
    if (!host || !src || !dst) return null;

    const link = linkSubnets.find((subnet) => cidrContains(subnet, src) && cidrContains(subnet, dst));
    const range = peer.attributes.behindNat ? null : (link ?? hostCidr(dst));
    return { src, dst, out: await uplinkTo(host, dst, kernel), range };
  }

  /**
   * Whether conntrack has an entry for the WireGuard flow, for example because the peer has sent a packet. This
   * host's packets then pass a stateful firewall as replies.
   */
  #isTracked({ src, dst }: Way, port: number): boolean {
    const tuple = { protocol: IP_PROTOCOL.udp, src, dst, srcPort: port, dstPort: port };
    try {
      return this.#options.system.findConntrackEntry(tuple) !== null;
    } catch (error) {
      if (error instanceof KernelError) return false;
      throw error;
    }
  }
}

/** The peers whose probes the kernel has refused to send, some with a dead path, and a few others. */
function peersToExamine(
  peers: readonly Lease[],
  paths: ReadonlyMap<Cidr, DetailedPath>,
  filtered: ReadonlySet<PathId>,
): readonly Lease[] {
  const withPath = (test: (subnet: Cidr, kind: PathKind) => boolean): readonly Lease[] =>
    peers.filter((peer) => subnetsOf(peer).some((subnet) => PATH_KINDS.some((kind) => test(subnet, kind))));
  const refused = withPath((subnet, kind) => filtered.has(`${subnet} ${kind}`));
  const dead = withPath((subnet, kind) => paths.get(subnet)?.byKind[kind]?.state === 'dead');
  return [...new Set([...peers.slice(0, SAMPLED_PEERS_MAX), ...refused, ...dead.slice(0, DEAD_PEERS_MAX)])];
}
