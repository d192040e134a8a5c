/**
 * An answer to a probe counts only if it repeats the bytes of the request and comes from the peer that was probed.
 */
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { PathTarget } from '../../../../src/dataplane/paths/path-setup.ts';
import { PeerPaths } from '../../../../src/dataplane/paths/peer-paths.ts';
import { Prober } from '../../../../src/dataplane/paths/prober.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { type Family, type Ip, ipFamily, toIp } from '../../../../src/lib/net/ip.ts';
import { ECHO_REPLY } from '../../../../src/linux/icmp/echo.ts';
import type { ProbeSocket, ProbeSocketOptions } from '../../../../src/linux/icmp/probe-socket.ts';
import { recordingLog } from '../../../support/fakes/fake-agent.ts';
import { FakeKernel } from '../../../support/fakes/fake-kernel.ts';
import { networkConfig, snapshot } from '../../../support/samples/leases.ts';

interface Sent {
  readonly to: Ip;
  readonly message: Buffer;
}
interface Received {
  readonly from: Ip;
  readonly datagram: Buffer;
}

/** A probe socket whose answers the test makes. */
class FakeSocket implements ProbeSocket {
  readonly options: ProbeSocketOptions;
  readonly sent: Sent[] = [];
  readonly #waiting: Received[] = [];
  closed = false;
  /** Why no message leaves; null if they do. */
  obstacle: 'firewall' | 'no-route' | null = null;

  constructor(options: ProbeSocketOptions) {
    this.options = options;
  }

  send(to: Ip, message: Buffer): boolean {
    this.sent.push({ to, message: Buffer.from(message) });
    return this.obstacle === null;
  }

  get isFiltered(): boolean {
    return this.obstacle === 'firewall';
  }

  received(): readonly Received[] {
    return this.#waiting.splice(0);
  }

  close(): void {
    this.closed = true;
  }

  async bring(...datagrams: readonly Received[]): Promise<void> {
    this.#waiting.push(...datagrams);
    this.options.onReadable();
    await vi.advanceTimersByTimeAsync(0);
  }
}

const WORLDS = {
  4: { source: toIp('10.5.1.0'), subnet: toCidr('10.5.2.0/24'), peer: toIp('10.5.2.0') },
  6: { source: toIp('fd00:5:0:1::'), subnet: toCidr('fd00:5:0:2::/64'), peer: toIp('fd00:5:0:2::') },
} as const;
const NON_MEMBER = { 4: toIp('10.5.3.0'), 6: toIp('fd00:5:0:3::') } as const;
const CODE = 1;
const IDENTIFIER = 4;
const SEQUENCE = 6;
const NONCE = 8;

/** The answer that the peer's kernel makes to a request. A raw IPv4 socket sees the IP header as well. */
function answerTo({ to, message }: Sent, change: (reply: Buffer) => Buffer = (reply) => reply): Received {
  const family = ipFamily(to);
  const reply = Buffer.from(message);
  reply[0] = ECHO_REPLY[family];
  const changed = change(reply);
  return { from: to, datagram: family === 6 ? changed : Buffer.concat([header(), changed]) };
}

function header(): Buffer {
  const bytes = Buffer.alloc(20);
  bytes[0] = 0x45;
  return bytes;
}

function flip(at: number): (reply: Buffer) => Buffer {
  return (reply) => {
    reply[at] = (reply[at] ?? 0) ^ 0x01;
    return reply;
  };
}

describe.each([4, 6] as const)('an IPv%i probe reply', (family: Family) => {
  const { source, subnet, peer } = WORLDS[family];
  const path = { possible: true, via: toIp(family === 4 ? '10.99.1.12' : 'fd99::12'), mtu: 1500 } as const;
  const none = { possible: false, wanted: false, reason: 'none' } as const;
  const target: PathTarget = {
    subnet,
    paths: [
      { kind: 'direct', ...path },
      { kind: 'vxlan', ...none },
    ],
  };
  let prober: Prober;
  let sockets: FakeSocket[];

  beforeEach(async () => {
    vi.useFakeTimers();
    sockets = [];
    prober = new Prober({
      counters: () => ({ sent: 0, answered: 0 }),
      onChange: () => undefined,
      open: (options) => {
        const socket = new FakeSocket(options);
        sockets.push(socket);
        return socket;
      },
    });
    prober.setTargets([source], [target], new Map());
    await vi.advanceTimersByTimeAsync(0);
  });
  afterEach(() => {
    prober[Symbol.dispose]();
    vi.useRealTimers();
  });

  function socket(): FakeSocket {
    const [only] = sockets;
    if (only === undefined) throw new Error('no socket was opened');
    return only;
  }

  function probe(): Sent {
    const [first] = socket().sent;
    if (first === undefined) throw new Error('no probe was sent');
    return first;
  }

  const state = (): string | undefined => prober.peers.get(subnet)?.paths[0]?.evidence.state;
  const answers = (): number | undefined => prober.peers.get(subnet)?.paths[0]?.evidence.repliesSinceUp;

  test('is missed because of the firewall only while that is what stops the probes', async () => {
    const filteredBy = async (obstacle: FakeSocket['obstacle']): Promise<readonly string[]> => {
      for (const socket of sockets) socket.obstacle = obstacle;
      await vi.advanceTimersByTimeAsync(60_000);
      return [...prober.filtered];
    };
    expect(await filteredBy('firewall')).toEqual([`${subnet} direct`]);
    expect(await filteredBy('no-route')).toEqual([]);
  });

  test('is accepted if it echoes the request', async () => {
    expect(probe().to).toBe(peer);
    await socket().bring(answerTo(probe()));
    expect([state(), answers()]).toEqual(['up', 1]);
  });

  test("is accepted from the peer's own address only in IPv6", async () => {
    await socket().bring({ ...answerTo(probe()), from: path.via });
    expect(state()).toBe(family === 6 ? 'up' : 'unknown');
  });

  test.each<[string, (sent: Sent) => Received]>([
    ['another address', (sent) => ({ ...answerTo(sent), from: NON_MEMBER[family] })],
    ['another identifier', (sent) => answerTo(sent, flip(IDENTIFIER))],
    ['another sequence number', (sent) => answerTo(sent, flip(SEQUENCE))],
    ['another nonce', (sent) => answerTo(sent, flip(NONCE))],
    ['a nonce that differs in its last byte', (sent) => answerTo(sent, flip(NONCE + 15))],
    ['another code', (sent) => answerTo(sent, flip(CODE))],
    ['more bytes', (sent) => answerTo(sent, (reply) => Buffer.concat([reply, Buffer.alloc(1)]))],
    ['fewer bytes', (sent) => answerTo(sent, (reply) => reply.subarray(0, -1))],
    ['no bytes', (sent) => ({ from: sent.to, datagram: Buffer.alloc(0) })],
    ['the unchanged bytes of the request', ({ to, message }) => ({ from: to, datagram: message })],
  ])('is ignored if it has %s, and the correct reply is still accepted', async (_, forge) => {
    await socket().bring(forge(probe()));
    expect(state()).toBe('unknown');
    await socket().bring(answerTo(probe()));
    expect(state()).toBe('up');
  });

  test('is ignored if it matches no request', async () => {
    await socket().bring(answerTo({ to: peer, message: Buffer.alloc(probe().message.length) }));
    expect(state()).toBe('unknown');
  });

  test('is counted only once', async () => {
    const answer = answerTo(probe());
    await socket().bring(answer, { ...answer });
    await socket().bring({ ...answer });
    expect(answers()).toBe(1);
  });

  test('is accepted for three seconds, even after the probe was considered lost', async () => {
    const first = probe();
    await vi.advanceTimersByTimeAsync(2_000);
    expect(prober.peers.get(subnet)?.paths[0]?.evidence.loss).toBe(1);
    await socket().bring(answerTo(first));
    expect([state(), answers()]).toEqual(['up', 1]);
    const later = socket().sent.at(-1) as Sent;
    await vi.advanceTimersByTimeAsync(3_500);
    await socket().bring(answerTo(later));
    expect(state()).toBe('dead');
  });

  test('to a probe from an address that this host has lost is ignored', async () => {
    const before = probe();
    prober.setTargets([], [], new Map());
    await socket().bring(answerTo(before));
    expect([socket().closed, prober.peers.size]).toEqual([true, 0]);
  });
});

test('the first probes of a large cluster wait for its routes, and their results are reported together', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const sockets: FakeSocket[] = [];
  const upCounts: number[] = [];
  using prober: Prober = new Prober({
    counters: () => ({ sent: 0, answered: 0 }),
    onChange: () =>
      upCounts.push(
        [...prober.peers.values()].filter(({ selection }) => selection.state === 'direct').length,
      ),
    open: (options) => {
      const socket = new FakeSocket(options);
      sockets.push(socket);
      return socket;
    },
  });
  const paths = [{ kind: 'direct', possible: true, via: toIp('10.99.1.12'), mtu: 1500 }] as const;
  const targets = Array.from({ length: 1_000 }, (_, n) => ({
    subnet: toCidr(`10.${6 + (n >> 8)}.${n & 0xff}.0/24`),
    paths,
  }));
  prober.setTargets([WORLDS[4].source], targets, new Map());
  await vi.advanceTimersByTimeAsync(20_000);
  expect(sockets).toEqual([]);

  prober.noteRoutes();
  await vi.advanceTimersByTimeAsync(0);
  const [socket] = sockets;
  while (socket?.sent.length) await socket.bring(...socket.sent.splice(0).map((sent) => answerTo(sent)));
  expect(upCounts.at(-1)).toBe(targets.length);
  expect(upCounts.length).toBeLessThanOrEqual(3);
});

test('a path change is reported even if a status request sees the change first', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const sockets: FakeSocket[] = [];
  const reports: string[] = [];
  await using paths = new PeerPaths({
    kernel: new FakeKernel(),
    log: recordingLog().log,
    adoptFlannel: false,
    carried: () => null,
    onLookup: () => undefined,
    onPathChange: () => reports.push('path'),
    onStateChange: () => reports.push('state'),
    open: (options) => {
      const socket = new FakeSocket(options);
      sockets.push(socket);
      return socket;
    },
  });
  const own = { number: 11, address: '10.99.1.11' };
  const host = { iface: 'eth0', index: 2, address: toIp(own.address), address6: null, mtu: 1500 };
  // The first probes of so many peers take several steps, during which the prober delays its reports.
  const peers = Array.from({ length: 240 }, (_, index) => ({
    number: index + 12,
    address: `10.99.1.${index + 12}`,
  }));
  await paths.update(snapshot(networkConfig({ Type: 'host-gw' }), own, peers), host);
  paths.noteRoutes();
  await vi.advanceTimersByTimeAsync(0);
  const [direct] = sockets;
  const [first, second] = direct?.sent ?? [];
  if (!direct || !first || !second) throw new Error('too few probes were sent');

  await direct.bring(answerTo(first));
  await direct.bring(answerTo(second));
  expect(paths.detailed.get(toCidr(`${second.to}/24`))?.kind).toBe('direct');
  expect(reports).toEqual(['path']);

  await vi.advanceTimersToNextTimerAsync();
  expect(reports).toEqual(['path', 'path']);
});
