import { expect, test, vi } from 'vitest';
import { updateNetwork } from '../../../../src/agent/operations/networks/networks.ts';
import type { Proposal } from '../../../../src/cluster/state/command.ts';
import { node } from '../../cluster/state/samples.ts';
import { shopCluster } from '../../services/shop.ts';

test('a network stays in audit mode while a host is unreachable, unless --yes is given', async () => {
  const { log, apply } = shopCluster(2, 9);
  const operation = Object({
    signal: new AbortController().signal,
    agent: {
      nodeId: node(1),
      connectedReplica: { isVoter: () => true, state: null },
      services: null,
      dataPlane: {},
      respond: async () => ({ state: 'ready', reason: null, containers: [] }),
    },
    replica: {
      get state() {
        return log.state;
      },
      readBarrier: vi.fn(),
      reachesAgent: () => false,
      propose: async (proposal: Proposal) => ({ result: apply(proposal) }),
    },
  });
  const enforce = (yes: boolean) => updateNetwork(operation, { network: 'shop', policy: 'enforce', yes });

  await expect(enforce(false)).rejects.toMatchObject({ refusal: { code: 'needs-yes' } });
  expect(log.state.networks).toMatchObject([{ policy: 'audit' }]);
  await enforce(true);
  expect(log.state.networks).toMatchObject([{ policy: 'enforce' }]);
});
