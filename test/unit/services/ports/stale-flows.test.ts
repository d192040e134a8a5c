import { describe, expect, test } from 'vitest';
import { view } from '../../../../src/cluster/state/state.ts';
import { transitAddress } from '../../../../src/dataplane/transit/addressing.ts';
import { transitLayout } from '../../../../src/dataplane/transit/layout.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import type { ConntrackEntry } from '../../../../src/linux/netlink/conntrack/conntrack.ts';
import { flowRules, isStale } from '../../../../src/services/ports/stale-flows.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { flow } from '../../../support/samples/conntrack.ts';
import { adding, clusterWith, far, type HostChanges, type PortArguments, plansOf, READY } from './samples.ts';

const ENTRY = '198.51.100.1';

type Outcome = 'stays' | 'is deleted';

/** Host 1 also forwards another port to both other hosts, so that each is a peer of its tunnel. */
function outcomeOf(entry: ConntrackEntry, port: PortArguments, changes: HostChanges = []): Outcome {
  const { log, apply } = clusterWith(...port);
  apply(adding('9999', [1], [2, 3]));
  const peers = transitLayout(view(log.state, node(1)))?.peers ?? [];
  const rules = flowRules(plansOf(port, changes), peers);
  return isStale(entry, rules, new Set([toIp(ENTRY)])) ? 'is deleted' : 'stays';
}

const READY_FOR_BOTH: HostChanges[number] = {
  publications: [...READY.publications, { port: '80/udp', state: 'ready' }],
};

describe('on an entry', () => {
  const PORT = '80 80/udp';
  const forwarded = (protocol: 'tcp' | 'udp', host: number, hasReply: boolean): ConntrackEntry =>
    flow(protocol, `${ENTRY}:80`, { natTo: `${far(host)}:80`, hasReply });

  describe.each<['tcp' | 'udp', 'with' | 'without', Outcome]>([
    ['tcp', 'with', 'stays'],
    ['tcp', 'without', 'is deleted'],
    ['udp', 'with', 'is deleted'],
    ['udp', 'without', 'is deleted'],
  ])('a %s flow %s a reply', (protocol, reply, outcome) => {
    const toThird = forwarded(protocol, 3, reply === 'with');

    test('stays while its target is ready', () => {
      expect(outcomeOf(toThird, [PORT, [1], [2, 3]], [{}, READY_FOR_BOTH, READY_FOR_BOTH])).toBe('stays');
    });

    test(`${outcome} when its target has lost the container`, () => {
      expect(outcomeOf(toThird, [PORT, [1], [2, 3]], [{}, READY_FOR_BOTH, {}])).toBe(outcome);
    });

    test('is deleted when its host is no longer a target', () => {
      expect(outcomeOf(toThird, [PORT, [1], [2]], [{}, READY_FOR_BOTH, READY_FOR_BOTH])).toBe('is deleted');
    });

    test('is deleted when its port is no longer forwarded', () => {
      expect(outcomeOf(toThird, ['81 81/udp', [1], [3]])).toBe('is deleted');
    });
  });

  test.each<[number, string, Outcome]>([
    [22, '2222:22', 'stays'],
    [2222, '2222:22', 'is deleted'],
    [2222, '2222', 'stays'],
    [22, '2222', 'is deleted'],
  ])('a connection that NAT has sent to port %i of the target of %s %s', (natPort, port, outcome) => {
    const connection = flow('tcp', `${ENTRY}:2222`, { natTo: `${far(2)}:${natPort}` });
    expect(outcomeOf(connection, [port, [1], [2]])).toBe(outcome);
  });

  test.each<['tcp' | 'udp', string, Outcome]>([
    ['udp', `${ENTRY}:79`, 'stays'],
    ['udp', `${ENTRY}:80`, 'is deleted'],
    ['udp', `${ENTRY}:82`, 'is deleted'],
    ['udp', `${ENTRY}:83`, 'stays'],
    ['udp', `${ENTRY}:90`, 'stays'],
    ['udp', '192.0.2.99:80', 'stays'],
    ['tcp', `${ENTRY}:90`, 'stays'],
  ])('a %s flow without NAT to %s %s when 80-82/udp and 90/tcp are forwarded', (protocol, to, outcome) => {
    expect(outcomeOf(flow(protocol, to), ['80-82/udp 90', [1], [2]])).toBe(outcome);
  });

  test('a UDP flow without NAT stays if the entry serves the port itself', () => {
    expect(outcomeOf(flow('udp', `${ENTRY}:80`), [PORT, [1], [1]], [READY_FOR_BOTH])).toBe('stays');
  });

  test('a probe of the tunnel stays', () => {
    const probe = flow('tcp', `${far(2)}:9`, { from: transitAddress(1, 2) });
    expect(outcomeOf(probe, ['80', [1], [2]])).toBe('stays');
  });
});

describe('on a target', () => {
  test.each<['tcp' | 'udp', number, number, Outcome]>([
    ['tcp', 2, 22, 'stays'],
    ['tcp', 2, 2222, 'is deleted'],
    ['udp', 2, 22, 'is deleted'],
    ['tcp', 3, 22, 'is deleted'],
    ['tcp', 4, 22, 'is deleted'],
  ])(
    'a %s flow through host %i to port %i %s when host 2 forwards 2222:22',
    (protocol, host, port, outcome) => {
      const arrived = flow(protocol, `${transitAddress(1, host)}:${port}`, { natTo: '10.5.1.2:22' });
      expect(outcomeOf(arrived, ['2222:22 443', [2], [1]])).toBe(outcome);
    },
  );
});
