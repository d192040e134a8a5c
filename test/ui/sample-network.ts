/** Networks of any size for the web UI: two sites joined by the tunnel, with a few things wrong where a test wants them. */
import { parseProblem } from '../../src/api/status.ts';
import {
  type HostView,
  type LinkView,
  MAP_HOSTS_MAX,
  type NetworkView,
  PATH_LETTERS,
  type ProblemView,
} from '../../src/ui/network-view.ts';

export interface SampleOptions {
  readonly hosts: number;
  /** Adds a path that works in one direction only, and a host that does not respond. */
  readonly isTroubled?: boolean;
  /** Replaces the name of the last host. */
  readonly lastName?: string;
}

export function sampleNetwork({ hosts: total, isTroubled = false, lastName }: SampleOptions): NetworkView {
  const subnetLength = total > 200 ? 26 : 24;
  const firstOfSecondSite = Math.ceil(total * 0.6);
  const names = Array.from({ length: total }, (_, at) => `host-${nameOf(at)}`);
  if (lastName !== undefined) names[total - 1] = lastName;
  const silent = isTroubled ? total - 2 : -1;
  const letter = (from: number, to: number): string => {
    if (from === to) return PATH_LETTERS.self;
    if (from === silent) return PATH_LETTERS.unknown;
    if (to === silent || (isTroubled && from === 0 && to === 1)) return PATH_LETTERS.down;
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
      id: from.toString(16).padStart(32, '0'),
      name,
      address: `192.168.${from < firstOfSecondSite ? 19 : 20}.${(from % 250) + 1}`,
      role: from === 0 ? 'leader' : from < 3 ? 'voter' : 'learner',
      health: from === silent ? 'silent' : isTroubled && from < 2 ? 'degraded' : 'healthy',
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
  const services = ['web', 'api', 'db', 'cache', 'queue', 'mail'];
  const shown = names.slice(0, 40).flatMap((nodeName, at) => {
    const name = services[at % services.length] ?? '';
    const address = subnetOf(at).replace(/\.\d+\/.*$/, '.2');
    return [
      { names: [name, `${name}.${nodeName}`], kind: 'container' as const, nodeName, addresses: [address] },
    ];
  });
  return {
    cluster: '82ea54c1',
    here: 0,
    health: isTroubled ? 'degraded' : 'healthy',
    term: 4,
    committed: 812,
    hosts,
    problems: isTroubled ? problems(names, silent) : [],
    pool: { first: '10.5.1.0', last: subnetLength === 24 ? '10.5.255.0' : '10.5.255.192', subnetLength },
    leases: names.map((host, at) => {
      const state = at === silent ? 'absent' : 'active';
      return { subnet: subnetOf(at), ipv6Subnet: null, hostId: hosts[at]?.id ?? '', host, state };
    }),
    names: { total: shown.length, shown },
    events: names.slice(0, 12).map((name, at) => ({
      at: new Date(Date.UTC(2026, 10, 22, 10, 40 - at)).toISOString(),
      text: `${name} got ${subnetOf(at)}`,
    })),
  };
}

function problems(names: readonly string[], silent: number): readonly ProblemView[] {
  const [a = '', b = ''] = names;
  return [
    {
      ...parseProblem({
        code: 'peer-down',
        severity: 'error',
        text: `No path to ${names[silent]} carries packets.`,
        fix: 'See that the host is up and its agent runs.',
      }),
      hosts: names.filter((_, at) => at !== silent),
    },
    {
      ...parseProblem({
        code: 'peer-down',
        severity: 'error',
        text: `No path to ${b} carries packets, and ${b} reaches ${a}.`,
        fix: `See what drops packets from ${a} to ${b}: "tsflannel why" names rules of the two hosts.`,
      }),
      hosts: [a],
    },
  ];
}

/** `a` to `z`, `aa`, `ab` and so on. */
function nameOf(at: number): string {
  return (at >= 26 ? nameOf(Math.floor(at / 26) - 1) : '') + String.fromCharCode(97 + (at % 26));
}
