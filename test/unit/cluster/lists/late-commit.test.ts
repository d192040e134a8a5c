import { expect, onTestFinished, test, vi } from 'vitest';
import { OwnList } from '../../../../src/cluster/lists/own-list.ts';
import { EMPTY_LIST } from '../../../../src/cluster/state/containers/host-list.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { named } from '../../../support/samples/services.ts';
import { SHOP, shopCluster } from '../../../support/samples/shop.ts';

test('a settled list outranks the log again when an older proposal is committed late', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const { log, apply } = shopCluster();
  const onOffer = vi.fn();
  const replica = () => ({ state: log.state, readBarrier: vi.fn() });
  const own = new OwnList({ nodeId: node(2), run: 'owner', replica, onOffer, onError: vi.fn() });
  own.set(EMPTY_LIST);
  await vi.advanceTimersByTimeAsync(5_000);
  expect(onOffer.mock.lastCall).toMatchObject([{ settledAt: log.state.index }]);

  apply({
    kind: 'set-names',
    nodeId: node(2),
    containers: [named('db', '10.6.2.2', { network: SHOP })],
    gone: [],
  });
  own.followLog();
  expect(onOffer.mock.lastCall).toMatchObject([{ list: EMPTY_LIST, settledAt: null }]);
});
