import { expect, onTestFinished, test, vi } from 'vitest';
import { Attribution } from '../../../src/services/dns/senders/attribution.ts';

const kernel = vi.hoisted(() => ({ lastSender: 'staging' as string | null }));
vi.mock('../../../src/services/dns/senders/query-senders.ts', () => ({
  QuerySenders: class {
    senderOf = () => (kernel.lastSender === null ? [] : [kernel.lastSender]);
    discard = () => {};
  },
}));

const OPTIONS = {
  system: { root: '/', boundSockets: () => null },
  isCurrent: () => true,
  markDockerStart: async () => ({ hasStartedSince: false }),
  hasStuckContainers: () => false,
  forwardsRemotely: () => true,
  networks: () => [],
  hasDnsOnBridges: () => false,
  onDnsServer: () => {},
};

test('a held DNS query keeps its sender when another container sends the same query', async () => {
  const attribution = new Attribution(OPTIONS);
  await attribution.start();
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

test('an unrecorded query waits for a starting Docker, unless that has started after the recording began', async () => {
  kernel.lastSender = null;
  const mark = { hasStartedSince: false };
  const attribution = new Attribution({
    ...OPTIONS,
    isCurrent: () => false,
    markDockerStart: async () => mark,
  });
  const sender = () => attribution.senderOf({ origin: 'host-remote', payload: Buffer.from('logs') } as never);

  await attribution.start();
  expect(sender()).toEqual({ kind: 'pending' });
  mark.hasStartedSince = true;
  expect(sender()).toEqual({ kind: 'host', isUnsure: false });

  // A container of that Docker is still not taken for the host.
  kernel.lastSender = 'undescribed';
  expect(sender()).toEqual({ kind: 'pending' });
  kernel.lastSender = null;
  attribution.stop();
  expect(sender()).toEqual({ kind: 'pending' });
});
