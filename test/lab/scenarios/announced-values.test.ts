/** A peer has announced values that no kernel accepts, and an older leader has put them into the log. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { toLogIndex } from '../../../raft/core/types.ts';
import { LevelStorage, replay, surveySurvivor } from '../../../raft/index.ts';
import { encodeCommand } from '../../../src/cluster/state/command.ts';
import { ownLease } from '../../../src/cluster/state/state.ts';
import { ClusterStateMachine } from '../../../src/cluster/state/state-machine.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { passes } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  addIpv6,
  configFile,
  DUAL_STACK,
  fourHosts,
  type Hosts,
  routeHas,
} from '../../support/lab/cluster.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { acquireCommand, joinCommand } from '../../support/samples/cluster-state.ts';
import { mac } from '../../support/samples/kernel.ts';

const device = (VtepMAC: string) => ({ VNI: 1, VtepMAC });
const ODD_VALUES: readonly object[] = [
  ...[1, 60, 65_535].map((linkMtu) => ({ linkMtu })),
  ...['00:00:00:00:00:00', 'ff:ff:ff:ff:ff:ff', '01:00:5e:00:00:01'].map((text) => ({
    backendData: device(text),
    backendV6Data: device(text),
  })),
  ...[
    ['0.0.0.0', '::'],
    ['224.0.0.1', 'ff02::1'],
    ['255.255.255.255', 'fe80::1'],
    ['fd99:7::1', '10.99.7.1'],
    ['127.0.0.1', '::1'],
    ['10.99.1.255', '::ffff:a63:10c'],
    ['10.5.200.1', 'fd05:0:0:200::1'],
  ].map(([publicIp, publicIpv6]) => ({
    publicIp,
    publicIpv6,
    interfaceIp: publicIp,
  })),
];

let hosts: Hosts;
useLab(async (lab) => {
  hosts = await fourHosts(lab);
  await addIpv6(hosts);
});

/** Adds a member for each of the values, as copies of a peer. */
async function appendMembers(voter: Agent, peer: string): Promise<void> {
  const { clusterId, replicaId } = JSON.parse(readFileSync(join(voter.dataDir, 'cluster.json'), 'utf8'));
  await using storage = await LevelStorage.open(join(voter.dataDir, 'raft'), {
    cluster: clusterId,
    replica: replicaId,
  });
  const stored = await storage.load();
  const survivor = surveySurvivor(stored, { discardUncommitted: false });
  const machine = new ClusterStateMachine();
  replay(survivor, machine);
  const state = machine.state ?? expect.unreachable();
  const { nodeId } = [...state.members.values()].find(({ name }) => name === peer) ?? expect.unreachable();
  const { attributes } = ownLease(state, nodeId) ?? expect.unreachable();
  const [tokenId = ''] = state.tokens.keys();
  const { time } = state;
  const commands = ODD_VALUES.flatMap((values, place) => {
    const n = 100 + place;
    const own = { publicIp: toIp(`10.99.1.${n}`), publicIpv6: toIp(`2001:db8:1::${n}`) };
    const devices = { backendData: { VNI: 1, VtepMAC: mac(n) }, backendV6Data: { VNI: 1, VtepMAC: mac(n) } };
    return [
      joinCommand(n, { time, tokenId, name: `odd-${n}`, address: own.publicIp, wantsVoter: false }),
      acquireCommand(n, {
        time,
        attributes: { ...attributes, ...own, ...devices, ...values },
        wanted: toCidr(`10.5.${n}.0/24`),
      }),
    ];
  });
  const entries = commands.map((command, place) => ({
    kind: 'command' as const,
    term: survivor.last.term,
    index: toLogIndex(survivor.last.index + 1 + place),
    payload: encodeCommand(command),
  }));
  await storage.write({
    hardState: stored.hardState,
    entries,
    truncateFrom: null,
    snapshot: null,
    compactTo: null,
  });
}

test("a host's routes and rules are accepted by the kernel, whatever a peer has announced", async () => {
  const [voter, faulty, later] = [new Agent(hosts.a), new Agent(hosts.b), new Agent(hosts.d)];
  const { token } = await voter.init(['--config', configFile(hosts.a, DUAL_STACK)]);
  await faulty.join(token, [hosts.a.address], ['--learner']);
  await Promise.all([faulty.stop(), voter.stop()]);
  await appendMembers(voter, 'b');
  await voter.agent();
  await later.join(token, [hosts.a.address], ['--learner']);

  await passes('all leases are in the log', async () =>
    expect(await voter.leases()).toHaveLength(ODD_VALUES.length + 3),
  );
  for (const agent of [voter, later]) {
    await routeHas(agent.host, '10.5.100.0/24', 'mtu');
    await agent.showsPeer(agent === voter ? 'd' : 'a', { path: 'vxlan' });
    await passes(`${agent.host.name} has only problems with the faulty peers`, async () => {
      const { problems, routes } = await agent.status();
      expect(routes.missing).toBe(0);
      expect(
        problems.filter(
          ({ peers, severity }) =>
            severity === 'error' && !peers?.every((name) => /^(b|odd-\d+)$/.test(name)),
        ),
      ).toEqual([]);
    });
  }
});
