/** Two probers on a fake network, whose kernels ignore pings. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { decodeAgentProbe } from '../../../../src/dataplane/paths/agent-probe-codec.ts';
import { Evidence } from '../../../../src/dataplane/paths/evidence.ts';
import { Prober } from '../../../../src/dataplane/paths/prober.ts';
import { type Cidr, cidrBase, toCidr } from '../../../../src/lib/net/cidr.ts';
import { type Datagram, writeDatagram } from '../../../../src/lib/net/datagram.ts';
import { type Ip, toIp } from '../../../../src/lib/net/ip.ts';
import { PROBE_ROUTING } from '../../../../src/linux/probes/probe-routing.ts';

const A = toCidr('10.5.1.0/24');
const B = toCidr('10.5.2.0/24');
const listeners = new Map<Ip, (packet: Buffer) => void>();
/** What the network makes of a packet; null drops it. */
let carry: (datagram: Datagram) => Datagram | null;
/** Whether the sender's own firewall refuses a packet. */
let isRefused: (datagram: Datagram) => boolean;
let sent: Datagram[];
let a: Prober;
let b: Prober;

function deliver(datagram: Datagram | null): void {
  if (datagram !== null) listeners.get(datagram.to)?.(writeDatagram(datagram));
}

function startProber(own: Cidr, peer: Cidr): Prober {
  const prober = new Prober({
    counters: () => ({ sent: 0, answered: 0 }),
    onChange: () => undefined,
    open: () => ({ send: () => true, received: () => [], close: () => undefined }),
    agentProbeSockets: {
      listen(onPacket) {
        listeners.set(cidrBase(own), onPacket);
        return { close: () => listeners.delete(cidrBase(own)) };
      },
      openSender: (from) => ({
        isFiltered: false,
        close: () => undefined,
        send(to, udp) {
          const ports = { fromPort: udp.readUInt16BE(0), toPort: udp.readUInt16BE(2) };
          const datagram = { from, to, ...ports, payload: udp.subarray(8) };
          if (isRefused(datagram)) return false;
          sent.push(datagram);
          setTimeout(() => deliver(carry(datagram)), 1);
          return true;
        },
      }),
    },
  });
  const setup = { possible: true, via: toIp('192.0.2.1'), mtu: 1450 } as const;
  const paths = (['direct', 'vxlan'] as const).map((kind) => ({ kind, ...setup }));
  prober.setTargets([cidrBase(own)], [{ subnet: peer, paths }], new Map());
  return prober;
}

beforeEach(() => {
  vi.useFakeTimers();
  sent = [];
  isRefused = () => false;
  carry = (datagram) => datagram;
  a = startProber(A, B);
  b = startProber(B, A);
});
afterEach(() => {
  a[Symbol.dispose]();
  b[Symbol.dispose]();
  vi.useRealTimers();
});

function selectionLater(): unknown {
  vi.advanceTimersByTime(5_000);
  return a.peers.get(B)?.selection;
}

const isDirect = ({ toPort }: Datagram): boolean => toPort === PROBE_ROUTING.direct.port;

test.each<[string, string, (datagram: Datagram) => boolean]>([
  ['direct', 'nothing', () => false],
  ['direct', 'the tunnel', (datagram) => !isDirect(datagram)],
  ['vxlan', 'the direct path', isDirect],
  ['vxlan', 'the direct return path', (datagram) => isDirect(datagram) && datagram.to === cidrBase(A)],
])('the path is %s if the network blocks %s', (kind, _, isDropped) => {
  carry = (datagram) => (isDropped(datagram) ? null : datagram);
  expect(selectionLater()).toMatchObject({ kind, state: kind });
});

test("a path is kept, and is not down, while the peer's agent is stopped", () => {
  carry = (datagram) => (isDirect(datagram) ? null : datagram);
  selectionLater();
  b[Symbol.dispose]();
  expect(selectionLater()).toMatchObject({ kind: 'vxlan', state: 'unproven' });
});

test.each<[string, (payload: Buffer) => Buffer]>([
  ['another magic number', (payload) => payload.fill(0, 0, 1)],
  ['an unknown type', (payload) => payload.fill(4, 4, 5)],
  ['another nonce', (payload) => payload.fill(0, 8)],
  ['too few bytes', (payload) => payload.subarray(0, 7)],
])('packets with %s verify no path', (_, change) => {
  carry = (datagram) => ({ ...datagram, payload: change(datagram.payload) });
  expect(selectionLater()).toMatchObject({ state: 'unproven' });
});

test('replies go only to peers, and at a limited rate', () => {
  carry = () => null;
  selectionLater();
  const request = sent.splice(0)[0] as Datagram;
  deliver({ ...request, from: toIp('10.5.2.7') });
  expect(sent).toHaveLength(0);
  for (let count = 0; count < 1_000; count++) deliver(request);
  expect(sent).toHaveLength(120);
});

test('a direct reply that cannot leave is reported through the tunnel, and verifies no path', () => {
  isRefused = (datagram) => isDirect(datagram) && datagram.from === cidrBase(B);
  expect(selectionLater()).toMatchObject({ kind: 'vxlan', state: 'vxlan' });
  const refusals = sent.filter(({ payload }) => decodeAgentProbe(4, payload)?.type === 'refusal');
  expect(refusals[0]).toMatchObject({ from: cidrBase(B), toPort: PROBE_ROUTING.tunnel.port });
});

test('a path depends on the agent after several lost pings, and until the next reply to one', () => {
  const evidence = new Evidence();
  const states = (['kernel', 'agent', 'agent', 'agent', 'agent', 'kernel'] as const).map((by, ms) => {
    evidence.answered(ms, ms, by);
    return evidence.dependsOnAgent;
  });
  expect(states).toEqual([false, false, false, false, true, false]);
});
