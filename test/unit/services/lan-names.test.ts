import { afterEach, expect, test, vi } from 'vitest';
import { toIp } from '../../../src/lib/net/ip.ts';
import { LanNames } from '../../../src/services/dns/upstream/lan-names.ts';

const RESOLVER = { to: toIp('192.168.1.1'), interfaceIndex: 0 };
/** The header of a response with one record. */
const FOUND = Buffer.from([0, 0, 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 0]);

afterEach(() => vi.useRealTimers());

test('a name whose check has timed out is checked again after 30 s, and one with a response is not', async () => {
  vi.useFakeTimers();
  const ask = vi.fn().mockResolvedValueOnce(null).mockResolvedValue(FOUND);
  const names = new LanNames({ ask });
  const checkAfter = async (ms: number) => {
    vi.advanceTimersByTime(ms);
    await names.checkName(RESOLVER, 'nas', []);
    return { queries: ask.mock.calls.length, shadows: names.shadows.length };
  };

  expect(await checkAfter(0)).toEqual({ queries: 1, shadows: 0 });
  expect(await checkAfter(29_000)).toEqual({ queries: 1, shadows: 0 });
  expect(await checkAfter(1_000)).toEqual({ queries: 2, shadows: 1 });
  expect(await checkAfter(60_000)).toEqual({ queries: 2, shadows: 1 });
});
