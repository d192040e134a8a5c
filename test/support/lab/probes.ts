/**
 * Probes of the lab's network: ping, TCP, traceroute, and the events that the kernel reports. Each asks the kernel or a
 * plain program, never the agent under test.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { Program } from '../command.ts';
import { until } from '../eventually.ts';
import type { Container } from './lab.ts';
import type { Namespace } from './namespace.ts';

export interface PingOptions {
  readonly count?: number;
  /** The time between two pings. */
  readonly intervalMs?: number;
  /** The bytes of payload; an IPv4 packet is 28 bytes longer. */
  readonly size?: number;
  readonly dontFragment?: boolean;
  readonly source?: string;
}

export interface PingResult {
  readonly sent: number;
  readonly received: number;
  readonly ttl: number | null;
  readonly rttMs: number | null;
}

export async function ping(from: Namespace, to: string, options: PingOptions = {}): Promise<PingResult> {
  return pingResult((await from.tryRun(pingCommand(to, options))).stdout);
}

/** Waits until a ping from `from` to `to` is answered. */
export function reaches(from: Namespace, to: string): Promise<void> {
  // With a deadline ping keeps asking, and ends at the first answer or error.
  const command = [...pingCommand(to, {}), '-w', '5'];
  return until(`${from.name} reaches ${to}`, async () => (await from.tryRun(command)).code === 0);
}

/** A ping that runs while the test does something. */
export class RunningPing {
  readonly #program: Program;

  constructor(from: Namespace, to: string, options: PingOptions = {}) {
    this.#program = from.start(pingCommand(to, { intervalMs: 10, count: 1_000_000, ...options }));
  }

  get answers(): number {
    return this.#program.stdout.match(/ bytes from /g)?.length ?? 0;
  }

  /** Resolves once `count` answers have come since the start. */
  async answered(count: number): Promise<void> {
    // ping prints a heading, then a line for each answer. Counting lines first saves searching them after each one.
    const enough = (): boolean => this.#program.lineCount > count && this.answers >= count;
    await this.#program.until(() => enough() || undefined, `${count} answers`);
  }

  /** Ends the ping. If the last request is unanswered it does not count as sent, for it may still be on its way. */
  async stop(): Promise<PingResult> {
    await this.#program.stop('SIGINT');
    const { stdout } = this.#program;
    const result = pingResult(stdout);
    const isOnItsWay = result.received > 0 && !stdout.includes(` icmp_seq=${result.sent} `);
    return isOnItsWay ? { ...result, sent: result.sent - 1 } : result;
  }

  /** Waits until a ping with a `count` has sent them all. */
  async done(): Promise<PingResult> {
    await this.#program.exited;
    return pingResult(this.#program.stdout);
  }
}

export interface Traffic {
  /** Waits for further answers on every pair, ends the pings, and resolves with how many were lost since the start. */
  lost(): Promise<number>;
}

/** Starts a ping for each pair of containers, in each family; resolves when every ping has been answered. */
export async function startTraffic(
  pairs: readonly (readonly [from: Namespace, to: Container])[],
  options: PingOptions = {},
): Promise<Traffic> {
  const flows = pairs.flatMap(([from, to]) => to.addresses.map((address) => [from, address] as const));
  // What a new cluster loses before its first packet passes is not counted.
  await Promise.all(flows.map(([from, address]) => reaches(from, address)));
  const pings = flows.map(([from, address]) => new RunningPing(from, address, options));
  await Promise.all(pings.map((running) => running.answered(1)));
  return {
    async lost() {
      await Promise.all(pings.map((running) => running.answered(running.answers + 2)));
      const results = await Promise.all(pings.map((running) => running.stop()));
      return results.reduce((sum, { sent, received }) => sum + sent - received, 0);
    },
  };
}

function pingCommand(to: string, options: PingOptions): readonly string[] {
  const { count = 1, intervalMs = 200, size, dontFragment, source } = options;
  return [
    ...['ping', '-n', '-c', `${count}`, '-i', `${intervalMs / 1000}`, '-W', '2'],
    ...(size === undefined ? [] : ['-s', `${size}`]),
    ...(dontFragment === true ? ['-M', 'do'] : []),
    ...(source === undefined ? [] : ['-I', source]),
    to,
  ];
}

function pingResult(output: string): PingResult {
  const number = (pattern: RegExp): number | null => {
    const [, digits] = pattern.exec(output) ?? [];
    return digits === undefined ? null : Number(digits);
  };
  return {
    sent: number(/(\d+) packets transmitted/) ?? 0,
    received: number(/(\d+) received/) ?? 0,
    ttl: number(/ ttl=(\d+)/),
    rttMs: number(/ time=([\d.]+)/),
  };
}

/** A TCP server that tells every caller which address it came from. Resolves when it listens. */
export async function listenTcp(on: Namespace, port: number): Promise<Program> {
  const program = `require('net').createServer((s) => s.on('error', () => {}).end(s.remoteAddress.replace('::ffff:', '') + '\\n'))
    .listen(${port}, () => console.log('listening'))`;
  const server = on.start([process.execPath, '-e', program]);
  await server.line(/^listening$/);
  return server;
}

/** Connects to a server of `listenTcp`. Resolves with the source address that it saw, or null without a connection. */
export async function connectTcp(
  from: Namespace,
  to: string,
  port: number,
  timeoutMs = 3_000,
): Promise<string | null> {
  // Without --norc a bash whose input is a socket, as here, may take itself for a remote shell and read ~/.bashrc.
  const script = `exec 3<>/dev/tcp/${to}/${port} && cat <&3`;
  const { code, stdout } = await from.tryRun([
    'timeout',
    `${timeoutMs / 1000}`,
    'bash',
    '--norc',
    '-c',
    script,
  ]);
  return code === 0 ? stdout.trim() : null;
}

/**
 * Has every container ping every other in each family, and connect to it. Lists the pairs whose packets do not pass through
 * exactly two hosts, or do not arrive with the container's own address.
 */
export async function unreachedPairs(containers: readonly Container[]): Promise<readonly string[]> {
  const servers = await Promise.all(containers.map((container) => listenTcp(container, 8080)));
  const failures: string[] = [];
  for (const [from, to] of orderedPairs(containers))
    for (const [family, address] of to.addresses.entries()) {
      const [{ ttl }, source] = await Promise.all([
        ping(from, address),
        connectTcp(from, address, 8080, 20_000),
      ]);
      if (ttl !== 62 || source !== from.addresses[family])
        failures.push(`${from.name} to ${address}: ttl ${ttl}, arrives as ${source}`);
    }
  await Promise.all(servers.map((server) => server.stop()));
  return failures;
}

/** Every pair of different items, in both directions. */
export function orderedPairs<T>(items: readonly T[]): readonly (readonly [from: T, to: T])[] {
  return items.flatMap((from) => items.filter((to) => to !== from).map((to) => [from, to] as const));
}

/** The addresses of the hops to `to`, the destination last; `*` for a hop that does not respond. */
export async function traceroute(from: Namespace, to: string): Promise<readonly string[]> {
  const output = await from.run(['traceroute', '-n', '-q', '1', '-w', '2', '-m', '8', to]);
  return output
    .split('\n')
    .slice(1)
    .filter(Boolean)
    .map((line) => line.trim().split(/\s+/)[1] ?? '*');
}

const QUIET_MS = 1_500;

/** Collects the events that `ip monitor` prints in a namespace, from a moment when the kernel has been quiet for a while. */
export class KernelWatch {
  readonly #namespace: Namespace;
  readonly #program: Program;
  #marks = 0;
  #before = 0;

  private constructor(namespace: Namespace, objects: readonly string[]) {
    this.#namespace = namespace;
    this.#program = namespace.start(['ip', '-oneline', 'monitor', ...objects]);
  }

  static async start(
    namespace: Namespace,
    objects: readonly string[] = ['link', 'address', 'route', 'rule'],
  ): Promise<KernelWatch> {
    const watch = new KernelWatch(namespace, objects);
    await watch.#mark();
    await watch.#quiet();
    return watch;
  }

  /** The events since the start or the last call. */
  async take(): Promise<readonly string[]> {
    await this.#mark();
    const events = this.#lines().slice(this.#before);
    this.#before += events.length;
    return events;
  }

  /** Ends the watch, and resolves with the events that were not taken yet. */
  async stop(): Promise<readonly string[]> {
    const events = await this.take();
    await this.#program.stop();
    return events;
  }

  /** Leaves out the watch's own marks, and the ports of docker0, whose state the bridge reports at times of its own. */
  #lines(): readonly string[] {
    return this.#program.stdout
      .split('\n')
      .filter((line) => line !== '' && !line.includes('table 64738') && !line.includes(' master docker0 '));
  }

  /** The kernel reports some things up to a second after they happened: IPv6 addresses, states of a bridge's ports. */
  async #quiet(): Promise<void> {
    let lines: number;
    do {
      lines = this.#lines().length;
      await delay(QUIET_MS);
    } while (lines !== this.#lines().length);
    this.#before = lines;
  }

  /**
   * Adds and deletes a route, and waits for its event: events arrive in order, so all earlier ones have arrived by then.
   * `ip monitor` takes a moment to subscribe, so the mark is repeated until it is seen.
   */
  async #mark(): Promise<void> {
    const route = `blackhole 198.18.0.${++this.#marks} table 64738`;
    await until('ip monitor shows the mark', async () => {
      await this.#namespace.configure([`route add ${route}`, `route delete ${route}`]);
      return this.#program.stdout.includes(route);
    });
  }
}
