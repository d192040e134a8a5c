/** The faults of a soak, one entry for each kind, and the nemesis that deals them out. */
import { setTimeout as delay } from 'node:timers/promises';
import type { Random } from '../../../raft/sim/random.ts';
import { CONTAINER_FRAMES, dropOnSwitch, TUNNEL_FRAMES } from '../../support/lab/packet-drops.ts';
import { type Post, type Site, startEngine } from './site.ts';

/**
 * The result of a strike: a function that ends the fault; true if the agents have to repair the damage; or false if the
 * fault did not apply, such as when its target was gone already.
 */
type Struck = (() => Promise<void>) | boolean;

export interface FaultKind {
  readonly kind: string;
  /** The hosts that the fault can strike; by default all. */
  readonly on?: readonly string[];
  /** How long the fault lasts before it is ended. */
  readonly lastsMs?: readonly [min: number, max: number];
  readonly strike: (post: Post) => Promise<Struck>;
}

/** A service manager restarts an agent soon. */
const KILLED_MS = [100, 1_000] as const;
/** Shorter than an election, or longer than the three seconds after which a dead path is left. */
const LASTS_MS = [300, 4_000] as const;

/** The faults that hit agents, one at a time. */
export const AGENT_FAULTS: readonly FaultKind[] = [
  {
    kind: 'agent killed',
    lastsMs: KILLED_MS,
    async strike({ agent }) {
      await agent.kill();
      return async () => void agent.start(['agent']);
    },
  },
  {
    kind: 'agent stopped and continued',
    lastsMs: LASTS_MS,
    async strike({ agent }) {
      agent.program.kill('SIGSTOP');
      return async () => agent.program.kill('SIGCONT');
    },
  },
  {
    kind: 'leadership transferred',
    async strike({ agent }) {
      // There may be no leader just now, or nobody to take over.
      return agent.ask('transferLeader', { node: null }, 5_000).then(
        () => true,
        () => false,
      );
    },
  },
];

/** The faults that hit the network between hosts or the state in a host's kernel. */
export const NETWORK_FAULTS: readonly FaultKind[] = [
  swallowed('host cut off', ['a', 'b', 'c', 'd', 'e'], ['']),
  swallowed('direct path swallowed', ['a', 'b', 'c', 'e'], CONTAINER_FRAMES),
  swallowed('tunnel swallowed', ['a', 'b', 'c', 'd', 'e'], TUNNEL_FRAMES),
  damaged('routes flushed', 'ip route flush proto 139'),
  damaged('a route deleted', 'ip route delete $(ip route show proto 139 | grep -v unreachable | shuf -n 1)'),
  damaged('device deleted', 'ip link delete flannel.1'),
  damaged('device set down', 'ip link set flannel.1 down'),
  damaged('MAC of the device changed', 'ip link set flannel.1 address 02:09:09:09:09:09'),
  damaged('address of the device flushed', 'ip address flush dev flannel.1'),
  damaged('neighbours flushed', 'ip neigh flush dev flannel.1 nud permanent'),
  damaged(
    'FDB emptied',
    'bridge fdb show dev flannel.1 | while read -r mac _ ip _; do bridge fdb del "$mac" dev flannel.1 dst "$ip"; done',
  ),
  damaged('routes for probes flushed', 'ip route flush table local proto 139'),
  damaged('ruleset flushed', 'nft flush ruleset'),
  damaged('forwarding switched off', 'sysctl -qw net.ipv4.ip_forward=0'),
  {
    kind: 'engine restarted after a flush',
    async strike(post) {
      await post.host.run(['nft', 'flush', 'ruleset']);
      return startEngine(post);
    },
  },
  {
    kind: 'interface down and up',
    async strike({ host, gateway }) {
      await host.configure(['link set eth0 down', 'link set eth0 up', `route add default via ${gateway}`]);
      return true;
    },
  },
];

/** The kind of fault that `Nemesis.replace` counts. */
export const REPLACED = 'host left, another joined';

/** Strikes with one fault after the other. The kinds are dealt like a deck of cards, so that each has its turn. */
export class Nemesis {
  readonly counts: Map<string, number> = new Map();
  /** The faults of the current round, for the message of a failure. */
  readonly log: string[] = [];
  readonly #site: Site;
  readonly #random: Random;
  readonly #kinds: readonly FaultKind[];
  /** Agents that are never killed show whether memory grows. */
  readonly #spared: readonly string[];
  #deck: FaultKind[] = [];

  constructor(site: Site, random: Random, kinds: readonly FaultKind[], spared: readonly string[] = []) {
    this.#site = site;
    this.#random = random;
    this.#kinds = kinds;
    this.#spared = spared;
  }

  async strikeUntil(deadline: number): Promise<void> {
    while (performance.now() < deadline) {
      await delay(this.#random.integer(50, 700));
      await this.#strike();
    }
  }

  /** Strikes every host at once with a fault that its agent has to repair. */
  async lastBlow(): Promise<void> {
    const kinds = this.#kinds.filter(({ lastsMs }) => lastsMs === undefined);
    const blows = this.#site.posts.map((post) => ({ post, fault: this.#random.pick(kinds) }));
    await Promise.all(
      blows.map(async ({ post, fault }) => {
        if ((await fault?.strike(post)) === true) this.#note(`${fault?.kind}`, post.name);
      }),
    );
  }

  async replace(name: string): Promise<void> {
    await this.#site.replace(name);
    this.#note(REPLACED, name);
  }

  async #strike(): Promise<void> {
    if (this.#deck.length === 0) this.#deck = this.#random.sample(this.#kinds, this.#kinds.length);
    const fault = this.#deck.pop();
    const names = (fault?.on ?? this.#site.posts.map((post) => post.name)).filter(
      (name) => fault?.kind !== 'agent killed' || !this.#spared.includes(name),
    );
    const name = this.#random.pick(names);
    const lastsMs = this.#random.integer(...(fault?.lastsMs ?? [0, 0]));
    if (fault === undefined || name === undefined) throw new Error('there are faults and hosts');
    const struck = await fault.strike(this.#site.post(name));
    if (struck !== false) this.#note(fault.kind, name);
    if (typeof struck !== 'function') return;
    await delay(lastsMs);
    await struck();
  }

  #note(kind: string, name: string): void {
    this.counts.set(kind, (this.counts.get(kind) ?? 0) + 1);
    this.log.push(`${Math.round(performance.now())} ms: ${kind}: ${name}`);
  }
}

/** A fault in which the switch drops those frames to and from a host that meet any of the nft `matches`. */
function swallowed(kind: string, on: readonly string[], matches: readonly string[]): FaultKind {
  return {
    kind,
    on,
    lastsMs: LASTS_MS,
    strike: ({ name, l2 }) =>
      dropOnSwitch(
        l2,
        ['iifname', 'oifname'].flatMap((side) => matches.map((match) => `${side} ${name}-eth0 ${match}`)),
      ),
  };
}

/** A fault that is one shell command on the host. */
function damaged(kind: string, command: string): FaultKind {
  return {
    kind,
    async strike({ host }) {
      return (await host.tryRun(['bash', '--norc', '-c', command])).code === 0;
    },
  };
}
