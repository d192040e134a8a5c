import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { toReplicaId } from '../../../../raft/core/types.ts';
import { SETUP_MS } from '../../../../raft/limits.ts';
import { DatagramSocket } from '../../../../raft/transport/datagram-socket.ts';
import { TransportError } from '../../../../raft/transport/errors.ts';
import { freeLoopbackAddress, freePort } from '../../../support/free-port.ts';
import {
  append,
  authority,
  heartbeat,
  isConnected,
  loaded,
  type Member,
} from '../../../support/raft/members.ts';
import {
  cluster,
  connected,
  connectedPair,
  events,
  eventually,
  pair,
  relayedPair,
} from '../../../support/raft/pairs.ts';
import { Relay } from '../../../support/raft/relay.ts';

const [one, two, three] = [toReplicaId(1), toReplicaId(2), toReplicaId(3)];

describe('three transports', () => {
  it('connect, and carry small and large messages in all directions', async () => {
    const members = await (await cluster(3)).startAll();
    for (const from of members) for (const to of members) if (from !== to) await connected(from, to.id);
    for (const from of members)
      for (const to of members)
        if (from !== to) {
          from.transport.send(heartbeat(from.id, to.id, 42));
          from.transport.send(append(from.id, to.id, 20_000));
        }
    for (const to of members)
      await eventually(() => {
        for (const from of members.filter(({ id }) => id !== to.id)) {
          expect(to.received).toContainEqual(heartbeat(from.id, to.id, 42));
          expect(to.received).toContainEqual(append(from.id, to.id, 20_000));
        }
        expect(to.received).toHaveLength(4);
      });
  });

  it("serve each other's requests over one session per pair", async () => {
    const members = await (await cluster(3)).startAll();
    for (const from of members)
      for (const to of members)
        if (from !== to) {
          const answer = await from.transport.request(to.id, Buffer.from('hello'));
          expect(Buffer.from(answer).toString()).toBe(`${from.id} at 127.0.0.1: hello`);
        }
  });
});

describe('a replica whose application omitted a required call', () => {
  it.each(['listen', 'setPeers'] as const)('gets one warning about the missing %s()', async (method) => {
    vi.useFakeTimers({ toFake: ['setTimeout', 'performance'] });
    onTestFinished(() => void vi.useRealTimers());
    const warn = vi.spyOn(process, 'emitWarning').mockReturnValue();
    onTestFinished(() => warn.mockRestore());
    const both = await cluster(2);
    const transport = both.create(one);
    onTestFinished(() => transport.close());
    if (method === 'setPeers') await transport.listen();
    transport.recall(new Map());
    transport.send(heartbeat(one, two, 1));
    expect(warn).not.toHaveBeenCalled();
    vi.advanceTimersByTime(SETUP_MS);
    for (const index of [2, 3]) transport.send(heartbeat(one, two, index));
    expect(warn.mock.calls.map(([error]) => String(error))).toEqual([
      `TransportSetupError: replica 1 cannot reach its peers: call ${method}() on its PeerTransport`,
    ]);
  });
});

describe('a request', () => {
  it('dials immediately, regardless of which id is lower, and waits for the session', async () => {
    const { b } = await pair();
    b.transport.setPeers([one]);
    const answer = await b.transport.request(one, Buffer.from('first word'));
    expect(Buffer.from(answer).toString()).toContain('first word');
  });

  it('to a replica that is no peer or does not listen is `unreachable`', async () => {
    const both = await cluster(2);
    const a = await both.start(one);
    await expect(a.transport.request(two, Buffer.alloc(1))).rejects.toMatchObject({ code: 'unreachable' });
    both.setEndpoint(two, 9);
    a.transport.setPeers([two]);
    await expect(a.transport.request(two, Buffer.alloc(1))).rejects.toMatchObject({
      code: 'unreachable',
      cause: { cause: { code: 'ECONNREFUSED' } },
    });
  });

  it('from a member gets the reason for its failure', async () => {
    const { b } = await pair({ onRequest: () => Promise.reject(new Error('the leases are all taken')) });
    b.transport.setPeers([one]);
    const failure = b.transport.request(one, Buffer.alloc(1));
    await expect(failure).rejects.toMatchObject({ code: 'remote' });
    await expect(failure).rejects.toThrow(/the leases are all taken/);
  });

  it('is aborted by its signal, or when the session closes', async () => {
    const both = await cluster(2);
    const asked: Uint8Array[] = [];
    const a = await both.start(one, {
      onRequest: (_caller, payload) => {
        asked.push(payload);
        return new Promise(() => undefined);
      },
    });
    const b = await both.start(two);
    b.transport.setPeers([one]);
    const abort = new AbortController();
    const given = b.transport.request(one, Buffer.from('a'), { signal: abort.signal });
    const cut = b.transport.request(one, Buffer.from('b'));
    await eventually(() => expect(asked).toHaveLength(2));
    abort.abort();
    await expect(given).rejects.toMatchObject({ code: 'timeout' });
    const isClosed = expect(cut).rejects.toMatchObject({ code: 'closed' });
    await a.transport.close();
    await isClosed;
    const late = b.transport.request(one, Buffer.from('c'), { signal: AbortSignal.abort() });
    await expect(late).rejects.toBeInstanceOf(TransportError);
  });

  it('and its response are limited in size', async () => {
    const { b } = await pair({ onRequest: async () => new Uint8Array(17 << 20) });
    b.transport.setPeers([one]);
    await expect(b.transport.request(one, Buffer.alloc(1))).rejects.toMatchObject({ code: 'remote' });
    const large = b.transport.request(one, new Uint8Array(17 << 20));
    await expect(large).rejects.toMatchObject({ code: 'unreachable' });
  });
});

describe('datagrams', () => {
  it('carry small messages, while large ones and the appends after them use TCP', async () => {
    const { a, b, relay } = await relayedPair();
    a.transport.send(heartbeat(one, two, 1));
    a.transport.send(append(one, two, 300));
    await eventually(() => expect(b.received).toHaveLength(2));
    expect(loaded(relay.datagrams)).toHaveLength(1);
    a.transport.send(append(one, two, 5_000));
    a.transport.send(append(one, two, 10, 1));
    a.transport.send(heartbeat(one, two, 2));
    await eventually(() => expect(b.received).toHaveLength(5));
    expect(loaded(relay.datagrams)).toHaveLength(2);
    const appends = b.received.filter(({ kind }) => kind === 'append-request');
    expect(appends.slice(1)).toEqual([append(one, two, 5_000), append(one, two, 10, 1)]);
  });

  it("are sent back to the peer's source address, regardless of its address hints", async () => {
    const { a, b, relay } = await relayedPair();
    a.transport.send(heartbeat(one, two, 1));
    await eventually(() => expect(b.received).toHaveLength(1));
    expect(b.transport.peers()[0]?.endpoint).toEqual({ host: '127.0.0.1', port: relay.datagramPort });
    await eventually(() => {
      b.transport.send(heartbeat(two, one, 2));
      expect(loaded(relay.answers)).not.toEqual([]);
    });
    await eventually(() => expect(a.received).toContainEqual(heartbeat(two, one, 2)));
  });

  it('never arrive before the hello that is needed to decrypt them', async () => {
    const { both, a, b } = await pair();
    const hinted = createSocket('udp4').bind(0, '127.0.0.1');
    onTestFinished(() => void hinted.close());
    await once(hinted, 'listening');
    const datagrams: Buffer[] = [];
    hinted.on('message', (frame) => datagrams.push(frame));
    both.setEndpoint(one, hinted.address().port);
    b.transport.onReachable = (peer) => b.transport.send(heartbeat(two, peer, 1));
    b.transport.setPeers([one]);
    a.transport.setPeers([two]);
    await eventually(() => expect(a.received).toEqual([heartbeat(two, one, 1)]));
    expect(datagrams).toEqual([]);
  });

  it('that are replayed, forged or from a non-member are dropped and change no peer address', async () => {
    const { a, b, relay } = await relayedPair();
    a.transport.send(heartbeat(one, two, 1));
    await eventually(() => expect(b.received).toHaveLength(1));
    const frame = loaded(relay.datagrams)[0] ?? Buffer.alloc(0);
    const attacker = createSocket('udp4').bind(0, '127.0.0.1');
    onTestFinished(() => void attacker.close());
    await once(attacker, 'listening');
    const answers: Buffer[] = [];
    attacker.on('message', (answer) => answers.push(answer));
    for (let at = 0; at < frame.length; at++) {
      const forged = Buffer.from(frame);
      forged[at] = (forged[at] ?? 0) ^ 0x40;
      attacker.send(forged, b.transport.port, '127.0.0.1');
    }
    for (let i = 0; i < 10; i++) attacker.send(frame, b.transport.port, '127.0.0.1');
    a.transport.send(heartbeat(one, two, 2));
    await eventually(() => expect(b.received).toHaveLength(2));
    expect(b.received).toEqual([heartbeat(one, two, 1), heartbeat(one, two, 2)]);
    expect(b.transport.peers()[0]?.endpoint?.port).toBe(relay.datagramPort);
    expect(answers).toEqual([]);
  });

  it('keep flowing when the TCP connection is lost and cannot be restored', async () => {
    const { a, b, relay } = await relayedPair();
    relay.streams = false;
    relay.cutStreams();
    await eventually(() => expect([isConnected(a, two), isConnected(b, one)]).toEqual([false, false]));
    a.transport.send(heartbeat(one, two, 1));
    await eventually(() => expect(b.received).toHaveLength(1));
    b.transport.send(heartbeat(two, one, 2));
    await eventually(() => expect(a.received).toHaveLength(1));
    relay.streams = true;
    await connected(a, two);
    a.transport.send(heartbeat(one, two, 3));
    await eventually(() => expect(b.received).toHaveLength(2));
  });

  it('from a removed peer are dropped immediately', async () => {
    const { a, b } = await relayedPair();
    a.transport.send(heartbeat(one, two, 1));
    await eventually(() => expect(b.received).toHaveLength(1));
    b.transport.setPeers([]);
    a.transport.send(heartbeat(one, two, 2));
    await eventually(() => expect(isConnected(a, two)).toBe(false));
    expect(b.received).toHaveLength(1);
    expect(b.transport.peers()).toEqual([]);
  });
});

describe('a pair of peers', () => {
  it('reconnects when one restarts on the same address', async () => {
    const { both, a, b } = await connectedPair();
    const { port } = b.transport;
    await b.transport.close();
    await eventually(() => expect(isConnected(a, two)).toBe(false));
    const again = await both.start(two, { bind: { host: '127.0.0.1', port } });
    again.transport.setPeers(both.ids);
    await connected(a, two);
    await connected(again, one);
    a.transport.send(heartbeat(one, two, 1));
    again.transport.send(heartbeat(two, one, 2));
    await eventually(() => expect([a.received.length, again.received.length]).toEqual([1, 1]));
  });

  it('that dials from both sides at once keeps the session of the lower id', async () => {
    for (;;) {
      const { both, a, b } = await pair();
      const towards = { one: await Relay.start(a.transport.port), two: await Relay.start(b.transport.port) };
      for (const relay of Object.values(towards)) onTestFinished(() => relay[Symbol.asyncDispose]());
      both.setEndpoint(one, towards.one.port);
      both.setEndpoint(two, towards.two.port);
      for (const { transport } of [a, b]) transport.setPeers(both.ids);
      const askEachOther = (): Promise<unknown> =>
        Promise.all([a.transport.request(two, Buffer.from('a')), b.transport.request(one, Buffer.from('b'))]);
      await askEachOther();
      // Sometimes one side is too late to dial.
      if (towards.one.streamCount === 0 || towards.two.streamCount === 0) continue;
      await askEachOther();
      for (const { logged } of [a, b]) logged.length = 0;
      towards.one.cutStreams();
      await eventually(() => expect(towards.one.streamCount).toBe(0));
      await askEachOther();
      expect([...events(a), ...events(b)]).not.toContain('session-closed');
      expect(towards.two.streamCount).toBe(1);
      return;
    }
  });

  it('a check replaces a stuck session without waiting for its timeout', async () => {
    const { a, relay } = await relayedPair();
    a.transport.silenceMsMax = Number.POSITIVE_INFINITY;
    relay.pauseStreams();
    a.transport.checkSession(two);
    await eventually(() => expect(events(a)).toContain('session-closed'));
    await connected(a, two);
  });

  it('reconnects despite a half-open session', async () => {
    const { both, a, b, relay } = await relayedPair();
    both.setEndpoint(one, a.transport.port);
    relay.isFrozen = true;
    await b.transport.close();
    expect(isConnected(a, two)).toBe(true);
    const again = await both.start(two, { bind: { host: '127.0.0.1', port: b.transport.port } });
    again.transport.setPeers([one]);
    await connected(again, one);
    // The dead session gets a second to answer a ping. Then the new one replaces it.
    await eventually(() => expect(events(a).at(-2)).toBe('session-closed'));
    again.transport.send(append(two, one, 5_000));
    await eventually(() => expect(a.received).toHaveLength(1));
    a.transport.send(heartbeat(one, two, 1));
    a.transport.send(append(one, two, 5_000));
    await eventually(() => expect(again.received).toHaveLength(2));
  });

  it('drops a session whose local address was removed, and redials immediately', async () => {
    const { both, a, b } = await pair();
    b.transport.setPeers(both.ids); // b alone dials, so that no session of a's comes in between
    await connected(b, one);
    await eventually(() => expect(events(a).filter((event) => event === 'session-opened')).not.toEqual([]));
    b.logged.length = 0;
    b.transport.readdress(new Set(['127.0.0.1', '10.0.0.1']));
    const asks = b.transport.request(one, Buffer.from('b'));
    expect(Buffer.from(await asks).toString()).toBe('2 at 127.0.0.1: b');
    expect(events(b)).not.toContain('session-closed');
    b.transport.readdress(new Set(['10.0.0.1']));
    await eventually(() => expect(events(b)).toContain('session-closed'));
    const opened = b.logged.findLast(({ event }) => event === 'session-opened');
    await connected(b, one);
    expect(opened ?? b.logged.findLast(({ event }) => event === 'session-opened')).toMatchObject({
      dialled: true,
    });
  });

  it('renews its keys with new handshakes without losing messages in flight', async () => {
    const both = await cluster(2);
    let answer: (() => void) | undefined;
    const slowly = (): Promise<Uint8Array> =>
      new Promise((resolve) => {
        answer = () => resolve(Buffer.from('at last'));
      });
    const a = await both.start(one, { rekeyMs: 200 });
    const b = await both.start(two, { rekeyMs: 200, onRequest: slowly });
    a.transport.setPeers(both.ids); // start only one, because two new transports would both dial and replace a session
    const request = a.transport.request(two, new Uint8Array());
    await eventually(() => expect(answer).toBeDefined());
    b.transport.setPeers(both.ids);
    const opened = (member: Member): number =>
      events(member).filter((event) => event === 'session-opened').length;
    await eventually(() => expect(Math.min(opened(a), opened(b))).toBeGreaterThanOrEqual(2));
    answer?.();
    expect(Buffer.from(await request).toString()).toBe('at last');
    await eventually(() => expect(Math.min(opened(a), opened(b))).toBeGreaterThanOrEqual(4));
    a.transport.send(heartbeat(one, two, 1));
    b.transport.send(heartbeat(two, one, 2));
    await eventually(() => expect([a.received.length, b.received.length]).toEqual([1, 1]));
    expect([...events(a), ...events(b)]).not.toContain('session-closed');
  });

  it('tries the next address when one does not respond', async () => {
    const { both, a, b } = await pair();
    both.setEndpoint(two, 9, b.transport.port);
    a.transport.setPeers([two]);
    await connected(a, two);
    expect(events(a)).toEqual(['dial-failed', 'session-opened']);
  });

  it('accepts an expired certificate that has the right key', async () => {
    const both = await cluster(2);
    const expired = await authority.issue('replica 2', new Date('1971-01-01'));
    both.publicKeys.set(two, expired.publicKey);
    const a = await both.start(one);
    const b = await both.start(two, { tls: expired });
    for (const { transport } of [a, b]) transport.setPeers(both.ids);
    await connected(a, two);
    await connected(b, one);
  });
});

describe('a replica with a false identity', () => {
  it('is rejected by the dialling side, and receives no messages', async () => {
    const { a, b } = await pair({}, { tls: await authority.issue('replica 2') });
    a.transport.setPeers([two]);
    await eventually(() => expect(events(a)).toContain('dial-failed'));
    expect(a.logged[0]?.['error']).toMatchObject({ code: 'untrusted' });
    expect(events(b)).toEqual([]);
  });

  it('is refused by the side that is dialled', async () => {
    const { a, b } = await pair({}, { tls: await authority.issue('replica 2') });
    b.transport.setPeers([one]);
    const refused = b.transport.request(one, Buffer.from('let me in'));
    await expect(refused).rejects.toMatchObject({ code: 'unreachable', cause: { code: 'untrusted' } });
    expect(a.logged[0]).toMatchObject({ event: 'session-refused', claimed: two, reason: 'identity' });
  });

  it('is refused when it comes from another cluster', async () => {
    const { a, b } = await pair({}, { context: Buffer.from('cluster 2, epoch 1') });
    b.transport.setPeers([one]);
    const refused = b.transport.request(one, Buffer.from('hello'));
    await expect(refused).rejects.toMatchObject({
      cause: { message: expect.stringMatching(/another cluster/) },
    });
    expect(a.logged[0]).toMatchObject({ event: 'session-refused', reason: 'context' });
  });

  it('loses its session and keys when its member record is removed', async () => {
    const members = await cluster(3);
    const [a, b, c] = await members.startAll();
    if (a === undefined || b === undefined || c === undefined) throw new Error('three were started');
    for (const to of [two, three]) await connected(a, to);
    members.publicKeys.delete(three);
    a.transport.reauthenticate();
    await eventually(() => expect(isConnected(a, three)).toBe(false));
    c.transport.send(heartbeat(three, one, 1));
    b.transport.send(heartbeat(two, one, 2));
    await eventually(() => expect(a.received).toEqual([heartbeat(two, one, 2)]));
    await eventually(() => expect(events(a)).toContain('session-refused'));
    expect(isConnected(a, two)).toBe(true);
    expect(isConnected(a, three)).toBe(false);
  });

  it('cannot crash the transport with an unparsable certificate', async () => {
    const both = await cluster(2);
    const a = await both.start(one, {
      authenticate: () => {
        throw new Error('not what was expected');
      },
    });
    const b = await both.start(two);
    b.transport.setPeers([one]);
    await expect(b.transport.request(one, Buffer.alloc(1))).rejects.toMatchObject({ code: 'unreachable' });
    expect(events(a)).toContain('authenticate-failed');
  });

  it('is disconnected when it sends a message in the name of another replica', async () => {
    const members = await cluster(3);
    const a = await members.start(one);
    const b = await members.start(two);
    for (const { transport } of [a, b]) transport.setPeers([one, two]);
    await connected(b, one);
    b.transport.send({ ...append(three, one, 5_000) });
    await eventually(() => expect(events(a)).toContain('session-closed'));
    expect(a.received).toEqual([]);
  });
});

describe('certificates', () => {
  it('can be renewed while sessions are open', async () => {
    const { both, a, b } = await connectedPair();
    const renewed = await authority.issue('replica 2');
    both.publicKeys.set(two, renewed.publicKey);
    b.transport.setTls(renewed);
    a.logged.length = 0;
    a.transport.reauthenticate();
    await eventually(() => expect(events(a).join()).toMatch(/session-revoked.*session-opened/));
    await connected(a, two);
  });
});

describe('listen', () => {
  it('tries another port when the one chosen for port 0 is in use for UDP, and releases the first', async () => {
    const both = await cluster(2);
    const { bind } = DatagramSocket.prototype;
    const rival = new DatagramSocket();
    let taken = 0;
    const spy = vi.spyOn(DatagramSocket.prototype, 'bind');
    onTestFinished(() => {
      spy.mockRestore();
      return rival.close();
    });
    spy.mockImplementationOnce(async function (this: DatagramSocket, host, port) {
      taken = port;
      await bind.call(rival, host, port);
      await bind.call(this, host, port);
    });
    const host = await freeLoopbackAddress();
    const { transport } = await both.start(one, { bind: { host, port: 0 } });
    expect(transport.port).not.toBe(taken);
    expect(spy).toHaveBeenLastCalledWith(host, transport.port);
    await rival.close();
    expect((await both.start(two, { bind: { host, port: taken } })).transport.port).toBe(taken);
  });

  it('says why it cannot listen on a host name', async () => {
    const started = (await cluster(2)).start(one, { bind: { host: 'localhost', port: 0 } });
    await expect(started).rejects.toThrow(/of localhost .*bind\.host must be an IP address/);
  });

  it.each(['tcp', 'udp'])('gives a clear error when the %s port is in use', async (protocol) => {
    const both = await cluster(2);
    const a = await both.start(one);
    let { port } = a.transport;
    if (protocol === 'udp') {
      port = await freePort();
      const socket = createSocket('udp4').bind(port, '127.0.0.1');
      onTestFinished(() => void socket.close());
      await once(socket, 'listening');
    }
    const second = both.start(two, { bind: { host: '127.0.0.1', port } });
    await expect(second).rejects.toMatchObject({ cause: { code: 'EADDRINUSE' } });
    await expect(both.start(two, { bind: { host: '192.0.2.1', port: 0 } })).rejects.toMatchObject({
      cause: { code: 'EADDRNOTAVAIL' },
    });
  });
});
