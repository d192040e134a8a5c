import { expect, it, vi } from 'vitest';
import { ListExchange } from '../../../../src/cluster/lists/list-exchange.ts';
import { untilAborted } from '../../../../src/lib/async/deadline.ts';
import { MemoryConfirmationStore } from '../../../support/fakes/confirmation-store.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { shopCluster } from '../../../support/samples/shop.ts';

it('a waiting request for lists is repeated on the session that replaces its own', async () => {
  const ask = vi.fn((_peer, _request, signal) => untilAborted(new Promise(() => undefined), signal));
  const onSessionChange = vi.fn();
  const replica = {
    id: 1,
    state: shopCluster(2, 9).log.state,
    raft: { configuration: { voters: [1], learners: [2] } },
    sessions: { connectedAgents: () => [2], connectToLearners: vi.fn(), onChange: onSessionChange },
    onChange: vi.fn(),
    reachesAgent: () => true,
    ask,
  };
  const exchange = new ListExchange({
    nodeId: node(1),
    confirmationStore: new MemoryConfirmationStore(),
    onChange: vi.fn(),
    onError: vi.fn(),
  });
  exchange.attach(Object(replica));
  await vi.waitFor(() => expect(ask).toHaveBeenCalledTimes(1));
  onSessionChange.mock.lastCall?.[0](2);
  await vi.waitFor(() => expect(ask).toHaveBeenCalledTimes(2));
  await exchange.close();
});
