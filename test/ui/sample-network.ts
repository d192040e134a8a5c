/** Networks of any size for the web UI: two sites joined by the tunnel, with a few things wrong where a test wants them. */
import { problem } from '../../src/api/problems/catalogue.ts';
import type { Problem } from '../../src/api/status.ts';
import { toIp } from '../../src/lib/net/ip.ts';
import { findFaults } from '../../src/ui/faults.ts';
import type { HostView, LinkView, NetworkView } from '../../src/ui/network-view.ts';
import { MAP_HOSTS_MAX, PATH_LETTERS } from '../../src/ui/path-letters.ts';

export interface SampleOptions {
  readonly hosts: number;
  /** The last host but one does not respond, and the tunnel port of the last host is closed. */
  readonly isTroubled?: boolean;
  /** The second site is encrypted and behind NAT, and host-a relays between its last two hosts. */
  readonly hasNat?: boolean;
}

export function sampleNetwork({
  hosts: total,
  isTroubled = false,
  hasNat = false,
}: SampleOptions): NetworkView {
  const subnetLength = total > 200 ? 26 : 24;
  const firstOfSecondSite = Math.ceil(total * 0.6);
  const names = Array.from({ length: total }, (_, at) => hostRef(at).name);
  const silent = isTroubled ? total - 2 : -1;
  const letter = (from: number, to: number): string => {
    if (from === to) return PATH_LETTERS.self;
    if (from === silent) return PATH_LETTERS.unknown;
    if (to === silent || (isTroubled && Math.max(from, to) === total - 1)) return PATH_LETTERS.down;
    if (hasNat) return Math.max(from, to) < firstOfSecondSite ? PATH_LETTERS.direct : PATH_LETTERS.wireguard;
    const isTunnel = from < firstOfSecondSite !== to < firstOfSecondSite;
    return isTunnel ? PATH_LETTERS.vxlan : PATH_LETTERS.direct;
  };
  const link = (from: number, to: number): LinkView | null => {
    const kind = letter(from, to);
    if (kind === PATH_LETTERS.self || kind === PATH_LETTERS.unknown) return null;
    const isDown = kind === PATH_LETTERS.down;
    const reason = isDown ? 'no probe was answered' : null;
    return { rttMs: isDown ? null : kind === PATH_LETTERS.vxlan ? 9.4 : 0.31, loss: isDown ? 1 : 0, reason };
  };
  const hosts = names.map((name, from): HostView => {
    const others = [...names.keys()];
    return {
      id: hostRef(from).id,
      dnsNames: [`${name}.tsflannel.internal`],
      behindNat: hasNat && from >= firstOfSecondSite,
      drained: false,
      relays: hasNat && from >= total - 2 ? { [2 * total - 3 - from]: 'host-a' } : {},
      name,
      address: `192.168.${from < firstOfSecondSite ? 19 : 20}.${(from % 250) + 1}`,
      role: from === 0 ? 'leader' : from < 3 ? 'voter' : 'learner',
      health: from === silent ? 'silent' : isTroubled ? 'degraded' : 'healthy',
      version: '0.2.0',
      applied: 812,
      paths: others.map((to) => letter(from, to)).join(''),
      links: total > MAP_HOSTS_MAX ? null : others.map((to) => link(from, to)),
    };
  });
  const size = 2 ** (32 - subnetLength);
  const subnetOf = (at: number): string => {
    const base = 10 * 2 ** 24 + 5 * 2 ** 16 + (1 + at * 3) * size;
    return `${[24, 16, 8, 0].map((shift) => Math.floor(base / 2 ** shift) % 256).join('.')}/${subnetLength}`;
  };
  const reports = names.map((name, at) => ({
    name,
    problems: at === silent ? null : isTroubled ? problemsOf(name, names, hostRef(silent).name) : [],
  }));
  return {
    cluster: '82ea54c1',
    here: 0,
    health: isTroubled ? 'degraded' : 'healthy',
    term: 4,
    committed: 812,
    ports: [],
    settings: '',
    deadPathMs: 10_000,
    hosts,
    faults: findFaults(reports),
    networks: ['production', 'telemetry'].map((name, at) => ({
      name,
      subnet: `10.${6 + at}.0.0/16`,
      internal: false,
      policy: name === 'production' ? 'enforce' : 'open',
      egress: name === 'production' ? 'internet' : 'all',
      notReadyOn: [],
    })),
    pool: { first: '10.5.1.0', last: subnetLength === 24 ? '10.5.255.0' : '10.5.255.192', subnetLength },
    leases: names.map((host, at) => {
      const state = at === silent ? 'absent' : 'active';
      return { subnet: subnetOf(at), ipv6Subnet: null, hostId: hosts[at]?.id ?? '', host, state };
    }),
    events: names.slice(0, 12).map((name, at) => ({
      at: new Date(Date.UTC(2026, 10, 22, 10, 40 - at)).toISOString(),
      text: `${name} got ${subnetOf(at)}`,
    })),
  };
}

/** The network in which the host with the index `from` alone reports its path to `to` as down. */
export function withDeadPath(view: NetworkView, from: number, to: number): NetworkView {
  const cut = (host: HostView): HostView => ({
    ...host,
    paths: [...host.paths].with(to, PATH_LETTERS.down).join(''),
  });
  return { ...view, hosts: view.hosts.map((host, at) => (at === from ? cut(host) : host)) };
}

/** What each host reports when `silent` is dead and the tunnel port of the last host is closed. */
function problemsOf(name: string, names: readonly string[], silent: string): readonly Problem[] {
  const [closed = '', tunnel] = [names.at(-1), { name: 'VXLAN', port: 8472 }];
  const blocked = (peer: string): Problem =>
    problem('peer-down', {
      name: peer,
      fault: { kind: 'tunnel-blocked', host: name, peer, only: null, tunnel, nat: [], suspect: null },
    });
  const peers = name === closed ? names.filter((each) => each !== closed && each !== silent) : [closed];
  return [
    problem('peer-down', {
      name: silent,
      fault: { kind: 'host-down', host: silent, address: toIp('192.168.20.5') },
    }),
    ...peers.map(blocked),
  ];
}

export function hostRef(at: number): { readonly id: string; readonly name: string } {
  return { id: at.toString(16).padStart(32, '0'), name: `host-${nameOf(at)}` };
}

/** `a` to `z`, `aa`, `ab` and so on. */
function nameOf(at: number): string {
  return (at >= 26 ? nameOf(Math.floor(at / 26) - 1) : '') + String.fromCharCode(97 + (at % 26));
}
