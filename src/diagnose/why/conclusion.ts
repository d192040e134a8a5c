/**
 * Draws the conclusion of `tsflannel why` from the observations about an address: the address is reachable, or it is
 * not for a named cause with a fix, or the cause is unknown. Pure. A cause is named only if an observation proves it.
 * If several apply, the one nearest to the sender is named. docs/reference/why.md lists the faults.
 */

import { isPathUp, type PathStatus, tunnelStatus } from '../../api/status.ts';
import type {
  Conclusion,
  Evaluation,
  HostView,
  Owner,
  PacketTrace,
  PathsToPeer,
  WhyObservations,
} from '../../api/why.ts';
import type { Ip } from '../../lib/net/ip.ts';

export function judge(facts: WhyObservations): Conclusion {
  const { ip, owner, here } = facts;
  switch (owner.kind) {
    case 'outside':
      return outside(ip, owner);
    case 'none':
      return cause(
        'no-lease',
        owner.reservedFor === null
          ? `${ip} is in a subnet that no host holds.`
          : `${ip} is in a subnet that no host holds; it is reserved for ${owner.reservedFor}.`,
        'See which host holds what with "tsflannel leases".',
      );
    case 'own':
      return here === null ? kernelUnreadable(facts) : evaluateOwn(facts, here);
    case 'peer':
      return here === null ? kernelUnreadable(facts) : evaluatePeer(facts, here, owner.name);
  }
}

function outside(ip: Ip, { networks, allowedBy }: Owner & { readonly kind: 'outside' }): Conclusion {
  const text = `${ip} is not in the container network (${networks.join(', ')}), so tsflannel does not route packets to it.`;
  const route = `See which route this host uses with "ip route get ${ip}".`;
  return allowedBy === undefined
    ? cause(
        'outside',
        text,
        `${route} To let an external host connect to containers, add it to "AllowedSources".`,
      )
    : cause(
        'outside',
        `${text} It may connect to containers, because "AllowedSources" has ${allowedBy}.`,
        `${route} That host needs a route to the container network through a cluster member.`,
      );
}

function evaluateOwn({ ip, host }: WhyObservations, { bridge, presence }: HostView): Conclusion {
  if (bridge === null && presence !== 'host') return noBridge(host, 'here');
  const name = bridge?.name ?? 'its bridge';
  switch (presence) {
    case 'host':
      return works('local', `${ip} is an address of this host itself.`);
    case 'answers':
      return works('local', `${ip} is on this host, on ${name}, and answers.`);
    case 'present':
      return silentContainer(ip, host);
    case 'absent':
      return noSuchContainer(ip, host, name, 'here');
    case 'unknown':
      return unknown(
        `${ip} did not answer, and it is not known whether any container on ${name} has this address.`,
        'Run the command again in ten seconds.',
      );
  }
}

function evaluatePeer(facts: WhyObservations, here: HostView, peer: string): Conclusion {
  const fault = faultHere(facts, here);
  if (fault !== null) return fault;
  const doubt = unsureRule([here.out.ruling, here.in.ruling, here.tunnel]);
  if (facts.ping?.answered === true) return evaluateAnswered(facts, here, peer, doubt);
  const { there } = facts;
  if (there?.kind === 'view')
    return evaluateThere(facts, there.view, peer) ?? unexplained(facts, there.view, peer, doubt);
  return evaluateWithoutView(facts, peer);
}

/**
 * The conclusion if the address answers this host's ping. The ping comes from the host's own address, so a firewall rule
 * may still drop the packets of containers; then the conclusion is "not known".
 */
function evaluateAnswered(
  facts: WhyObservations,
  here: HostView,
  peer: string,
  doubt: string | null,
): Conclusion {
  if (doubt !== null) return unsure(facts.host, doubt);
  const { there } = facts;
  const dropped = there?.kind === 'view' ? dropFault(peer, there.view, 'there') : null;
  if (dropped === null) return answered(facts, here, peer);
  return unknown(`A ping from this host's own address is answered, but ${dropped.text}`, dropped.fix);
}

/** The first fault that a packet from a container meets on this host. */
function faultHere({ host, ip, owner, path }: WhyObservations, view: HostView): Conclusion | null {
  const { bridge, uplink, out } = view;
  if (uplink === null || !uplink.up) {
    const name = uplink?.name ?? 'to the other hosts';
    return cause(
      'link-down-here',
      `The interface ${name} of this host is down.`,
      `Bring it up ("ip link set ${name} up"), and check its cable and network manager.`,
    );
  }
  if (bridge === null) return noBridge(host, 'here');
  if (out.refused !== null && out.forwards !== false && isNoRoute(out.refused) && hasNoPath(path))
    return cause(
      'no-way',
      `No path leads from this host to ${owner.kind === 'peer' ? owner.name : ip}: ${reasonOf(path)}.`,
      path?.wireguard?.publicKey === null
        ? 'Start the agent of that host, which announces its key.'
        : owner.kind === 'peer' && owner.publicIp === null
          ? 'Start the agent of that host, which announces its address.'
          : 'If an address is wrong, give the agent of its host another interface with --iface. A router between the hosts needs a tunnel ("Fallback": "vxlan" in the network configuration).',
    );
  return (
    kernelFault(host, out, 'here') ??
    foreignRoute(host, ip, out, 'here') ??
    misroutedContainer(host, view) ??
    dropFault(host, view, 'here') ??
    kernelFault(host, view.in, 'here')
  );
}

function evaluateThere({ ip, host, path }: WhyObservations, view: HostView, peer: string): Conclusion | null {
  const { bridge, presence } = view;
  if (presence !== 'host' && bridge === null) return noBridge(peer, 'there');
  const back =
    presence === 'host'
      ? null
      : (kernelFault(peer, view.out, 'there') ?? foreignRoute(peer, host, view.out, 'there'));
  const fault =
    kernelFault(peer, view.in, 'there') ??
    misroutedContainer(peer, view) ??
    dropFault(peer, view, 'there') ??
    back;
  if (fault !== null) return fault;
  if (isDead(path)) return networkDrops(peer, path);
  if (presence === 'absent') return noSuchContainer(ip, peer, bridge?.name ?? 'its bridge', 'there');
  return presence === 'present' ? silentContainer(ip, peer) : null;
}

function kernelFault(
  host: string,
  { iface, forwards, rpFilter, refused, route }: PacketTrace,
  side: Side,
): Conclusion | null {
  if (iface !== null && forwards === false && route?.type !== 'local')
    return cause(
      `forwarding-${side}`,
      `The kernel of ${host} does not forward packets that come in by ${iface}.`,
      `Turn forwarding on with "sysctl net.ipv4.conf.${iface}.forwarding=1" on ${host}, or with its IPv6 counterpart.`,
    );
  // The reverse path filter drops a packet with EXDEV, but a route lookup reports that as EINVAL. EINVAL has other
  // causes too, so it counts only if rp_filter is on.
  if (refused === 'EXDEV' || (refused === 'EINVAL' && rpFilter !== null && rpFilter !== 'off'))
    return cause(
      'reverse-path',
      `The kernel of ${host} drops packets that come in by ${iface}, because its route back uses another interface (rp_filter).`,
      `Set "sysctl net.ipv4.conf.${iface}.rp_filter=2" on ${host}.`,
    );
  if (refused !== null && isNoRoute(refused))
    return cause(
      `no-route-${side}`,
      `${host} has no route for the packets.`,
      `See "tsflannel routes" and "tsflannel status" on ${host}.`,
    );
  return refused === null
    ? null
    : unknown(
        `The kernel of ${host} refuses packets that come in by ${iface} (${refused}).`,
        `Check the addresses and routes of ${host}.`,
      );
}

function foreignRoute(host: string, to: string, { route }: PacketTrace, side: Side): Conclusion | null {
  if (route === null || route.ours) return null;
  const by = `${route.iface === null ? '' : ` by ${route.iface}`}${route.gateway === null ? '' : ` via ${route.gateway}`}`;
  return cause(
    'foreign-route',
    `On ${host} packets to ${side === 'here' ? to : 'this host'} take a route that tsflannel did not make: ${route.dst}${by}.`,
    `Remove it on ${host}; "ip route show table all ${route.dst}" shows who made it. A Docker network or another program may use a part of the container network.`,
  );
}

/** Finds a route that leads packets for this host's container away from its bridge. */
function misroutedContainer(host: string, { in: coming, bridge }: HostView): Conclusion | null {
  const { route } = coming;
  if (route === null || bridge === null || route.type === 'local' || route.iface === bridge.name) return null;
  return cause(
    'foreign-route',
    `On ${host} the route to ${route.dst} leads to ${route.iface ?? 'nowhere'} instead of ${bridge.name}.`,
    `Remove that route on ${host}; "ip route show table all ${route.dst}" shows who made it.`,
  );
}

function dropFault(host: string, { in: coming, out, tunnel }: HostView, side: Side): Conclusion | null {
  const dropped = [out.ruling, coming.ruling, tunnel].find((each) => each?.verdict === 'drop');
  if (dropped === undefined || dropped === null) return null;
  return cause(
    `firewall-${side}`,
    `A firewall rule on ${host} drops the packets: ${dropped.rule}`,
    `Remove the rule on ${host}, or accept the container network before it.`,
  );
}

function evaluateWithoutView(facts: WhyObservations, peer: string): Conclusion {
  const { there, path, ip } = facts;
  const kind = there?.kind ?? 'silent';
  if (isDead(path)) {
    if (kind === 'old' || kind === 'busy') return networkDrops(peer, path);
    return cause(
      'peer-silent',
      `Neither ${peer} nor its agent answers on any path${path?.reason == null ? '' : ` (${path.reason})`}: the host is down, or cut off from this one.`,
      `Check that ${peer} is up, that its network works, and that its agent runs.`,
    );
  }
  const why = {
    silent: `its agent does not answer`,
    apart: 'neither of the two hosts votes, and no voter passed the question on',
    old: 'its agent is too old to know the question',
    busy: 'its agent was asked too often',
    view: '',
  }[kind];
  return unknown(
    `Packets reach ${peer}, but ${ip} does not answer. What happens to them there is not known, because ${why}.`,
    `Run "tsflannel why ${ip}" and "tsflannel doctor" on ${peer}.`,
  );
}

function unexplained(
  { ip }: WhyObservations,
  view: HostView,
  peer: string,
  doubt: string | null,
): Conclusion {
  const there = unsureRule([view.in.ruling, view.out.ruling, view.tunnel]);
  if (there !== null) return unsure(peer, there);
  if (doubt !== null) return unsure('this host', doubt);
  if (view.presence === 'answers')
    return unknown(
      `${ip} answers ${peer} but not this host, and nothing that could be checked is in the way.`,
      `Check the routes and the firewall inside the container: its default route has to lead to ${peer}.`,
    );
  return unknown(
    `${ip} does not answer, and nothing that could be checked is in the way.`,
    `Check the container on ${peer}, or run the command again in ten seconds.`,
  );
}

function answered(
  { ip, path, ping, there }: WhyObservations,
  { uplink }: HostView,
  peer: string,
): Conclusion {
  const used = path !== null && isPathUp(path.path) ? path.path : 'a path that is not proven';
  const reason = path?.reason == null ? '' : ` (${path.reason})`;
  const mtu =
    path?.mtu != null && path.mtu < (uplink?.mtu ?? 0) ? ` Packets of up to ${path.mtu} bytes pass.` : '';
  const silentAgent = there?.kind === 'silent' ? ` The agent of ${peer} does not answer.` : '';
  return works(
    'works',
    `${ip} on ${peer} answers in ${ping?.rttMs?.toFixed(2)} ms, by ${used}${reason}.${mtu}${silentAgent}`,
  );
}

type Side = 'here' | 'there';

function isNoRoute(refused: string): boolean {
  return refused === 'EHOSTUNREACH' || refused === 'ENETUNREACH';
}

function tunnelPath(path: PathsToPeer | null): PathStatus | null {
  return path && tunnelStatus(path).path;
}

function hasNoPath(path: PathsToPeer | null): boolean {
  return path?.direct?.state === 'impossible' && tunnelPath(path)?.state === 'impossible';
}

/** Whether every possible path was probed and none answers. */
function isDead(path: PathsToPeer | null): boolean {
  const paths = [path?.direct, tunnelPath(path)].filter(
    (each): each is PathStatus => each != null && each.state !== 'impossible',
  );
  return paths.length > 0 && paths.every(({ state }) => state === 'dead');
}

function reasonOf(path: PathsToPeer | null): string {
  const reasons = [path?.direct?.reason, tunnelPath(path)?.reason].filter((reason) => reason != null);
  return [...new Set(reasons)].join(', and ') || 'none is possible';
}

function unsureRule(rulings: readonly (Evaluation | null)[]): string | null {
  return rulings.find((each) => each?.verdict === 'unsure')?.rule ?? null;
}

function networkDrops(peer: string, path: PathsToPeer | null): Conclusion {
  const dropped = [
    path?.direct?.state === 'dead' ? 'packets with container addresses' : null,
    tunnelPath(path)?.state === 'dead' ? 'the tunnel (UDP)' : null,
  ].filter((part) => part !== null);
  return cause(
    'network-drops',
    `The network between this host and ${peer} drops ${dropped.join(' and ')}, although the agents reach each other.`,
    path?.wireguard
      ? `Open WireGuard's UDP port (${path.wireguard.endpoint}) between the hosts, in both directions.`
      : 'Open the UDP port of vxlan (8472 unless configured) between the hosts, or switch off the source/destination check of the cloud.',
  );
}

function noBridge(host: string, side: Side): Conclusion {
  return cause(
    `no-bridge-${side}`,
    `No bridge on ${host} has the subnet of its lease, so no container can have an address of it.`,
    `Start Docker on ${host} with the options of "tsflannel docker-opts".`,
  );
}

function noSuchContainer(ip: string, host: string, bridge: string, side: Side): Conclusion {
  return cause(
    `nobody-${side}`,
    `No container on ${bridge} of ${host} has the address ${ip}.`,
    `Find the right address with "docker ps" and "docker inspect" on ${host}.`,
  );
}

function silentContainer(ip: string, host: string): Conclusion {
  return cause(
    'container-silent',
    `${ip} exists on ${host}, but does not even answer its own host.`,
    'Check the firewall inside the container, and whether it answers pings at all.',
  );
}

function unsure(host: string, rule: string): Conclusion {
  return unknown(
    `A firewall rule on ${host} may drop the packets: ${rule}`,
    'Check that rule. Everything else that was checked is as it should be.',
  );
}

function kernelUnreadable({ ip }: WhyObservations): Conclusion {
  return unknown(`The kernel of this host could not be asked about ${ip}.`, 'See "tsflannel status".');
}

function works(code: string, text: string): Conclusion {
  return { kind: 'works', code, text, fix: '' };
}

function cause(code: string, text: string, fix: string): Conclusion {
  return { kind: 'cause', code, text, fix };
}

function unknown(text: string, fix: string): Conclusion {
  return { kind: 'unknown', code: 'unknown', text, fix };
}
