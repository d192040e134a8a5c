import { expect, onTestFinished, test, vi } from 'vitest';
import { Attribution } from '../../../src/services/dns/senders/attribution.ts';

const kernel = vi.hoisted(() => ({ lastSender: 'staging' }));
vi.mock('../../../src/services/dns/senders/query-senders.ts', () => ({
  QuerySenders: class {
    senderOf = () => [kernel.lastSender];
  },
}));

const OPTIONS = {
  system: { root: '/', boundSockets: () => null },
  isCurrent: () => true,
  hasStuckContainers: () => false,
  forwardsRemotely: () => true,
  networks: () => [],
  hasDnsOnBridges: () => false,
  onDnsServer: () => {},
};

test('a held DNS query keeps its sender when another container sends the same query', () => {
  const attribution = new Attribution(OPTIONS);
  attribution.start();
  attribution.update(['staging', 'prod'].map((id) => ({ id, isRunning: true, addresses: [] })) as never);
  const [held, later] = [0, 1].map(() => ({ origin: 'host-local', payload: Buffer.from('db') }));
  const senderOf = (query: unknown) => attribution.senderOf(query as never);

  expect(senderOf(held)).toMatchObject({ clients: [{ id: 'staging' }] });
  kernel.lastSender = 'prod';
  expect(senderOf(held)).toMatchObject({ clients: [{ id: 'staging' }] });
  expect(senderOf(later)).toMatchObject({ clients: [{ id: 'prod' }] });
});

test('while a container is stuck, an unknown sender waits for its description, but not for ever', () => {
  vi.useFakeTimers({ toFake: ['performance'] });
  onTestFinished(() => void vi.useRealTimers());
  const attribution = new Attribution({ ...OPTIONS, hasStuckContainers: () => true });
  const query = { origin: 'container', from: '10.5.1.9' } as never;
  expect(attribution.senderOf(query).kind).toBe('pending');
  vi.advanceTimersByTime(2_500);
  expect(attribution.senderOf(query).kind).toBe('container');
});
