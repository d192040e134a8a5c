/** When the NAT rules of other programs are read again. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { NatWatch } from '../../../../src/services/ports/nat-watch.ts';
import { FakeNftables } from '../../../support/in-process/fake-nftables.ts';
import { FakeHostKernel } from '../../../support/in-process/host-kernel.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { parseRuleset } from '../../../support/samples/parse-ruleset.ts';
import { catalogWith, clusterWith } from './samples.ts';

const LATER = toIp('203.0.113.10');
const RULE = `-A PREROUTING -d ${LATER}/32 -p tcp --dport 80 -j DNAT --to-destination 10.0.0.2`;
const READ_MS = 1_000;

interface EntryHost {
  readonly watch: NatWatch;
  readonly kernel: FakeHostKernel;
  readonly reads: () => number;
}

/** Starts the first read. `duringRead` is called in each. */
function entryHost(
  duringRead: (rules: FakeNftables, update: () => void) => void = () => undefined,
): EntryHost {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
  const rules = new FakeNftables();
  const kernel = new FakeHostKernel(toIp('10.99.1.11'), toIp('10.99.1.1'));
  const catalog = catalogWith(clusterWith('80', 'all', [2]).log.state, []);
  const read = vi.fn(async () => {
    duringRead(rules, () => watch.update(catalog));
    await new Promise((resolve) => setTimeout(resolve, READ_MS));
    return parseRuleset('', [['*nat', ':PREROUTING ACCEPT', RULE].join('\n')]);
  });
  const watch = new NatWatch({
    nodeId: node(1),
    reader: { read },
    rules,
    kernel,
    onChange: () => undefined,
    onError: (error) => expect.unreachable(String(error)),
  });
  onTestFinished(async () => {
    const closed = watch[Symbol.asyncDispose]();
    await vi.advanceTimersByTimeAsync(READ_MS);
    await closed;
    vi.useRealTimers();
  });
  watch.update(catalog);
  return { watch, kernel, reads: () => read.mock.calls.length };
}

test('rules that change during every read are read again after a pause, which is at most seven seconds', async () => {
  const { reads } = entryHost((rules, update) => {
    rules.noteIptablesChange();
    update();
  });
  await vi.advanceTimersByTimeAsync(95 * READ_MS);
  expect(reads()).toBe(12);
});

test('a new address causes a read, and a renewed one does not', async () => {
  const { watch, kernel, reads } = entryHost();
  const reportAddress = async (): Promise<void> => {
    kernel.emit({ kind: 'address', iface: 'eth0' });
    await vi.advanceTimersByTimeAsync(20 * READ_MS);
  };
  await vi.advanceTimersByTimeAsync(20 * READ_MS);
  await reportAddress();
  expect([reads(), watch.current.ports]).toEqual([1, []]);
  kernel.addAddress('eth0', LATER, 32);
  await reportAddress();
  expect(watch.current.ports).toMatchObject([{ protocol: 'tcp', first: 80 }]);
});
