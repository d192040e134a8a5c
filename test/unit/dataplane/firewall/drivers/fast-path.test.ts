/** When the tables of the fast path are written. test/vm/fast-path.test.ts sends packets through them. */
import { release } from 'node:os';
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest';
import { FastPath } from '../../../../../src/dataplane/firewall/drivers/fast-path.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { NftTables } from '../../../../../src/linux/firewall/nft-tables.ts';
import { firewallConfig, firewallFamily } from '../config.ts';

vi.mock('node:os', async (original) => ({ ...(await original()), release: vi.fn() }));

/** The uplink has to exist on this machine. */
const CONFIG = firewallConfig({
  fastPath: true,
  families: [firewallFamily({ bridge: 'docker0' })],
  peers: [{ subnet: toCidr('10.5.2.0/24'), iface: 'lo', mac: null }],
});

let generation: number;
let isRefused: boolean;
let attempts: number;
let fastPath: FastPath;

beforeEach(() => {
  [generation, isRefused, attempts] = [7, false, 0];
  vi.mocked(release).mockReturnValue('6.1.0-28-amd64');
  const watch = { generation: () => generation, lacksTable: () => true, onChange: () => () => undefined };
  const tables = new NftTables(async (_, input) => {
    if (input !== undefined) attempts++;
    if (input !== undefined && !isRefused) generation++;
    return { code: isRefused ? 1 : 0, stdout: '', stderr: 'Error: No such file or directory' };
  }, watch);
  fastPath = new FastPath(tables, { state: () => `${generation}\n` });
});

test('the fast-path tables are rewritten only after a rule change', async () => {
  expect([await fastPath.apply(CONFIG), await fastPath.apply(CONFIG)]).toEqual([true, false]);
  generation++;
  expect([await fastPath.apply(CONFIG), attempts]).toEqual([true, 2]);
});

test('fast-path tables that the kernel rejects cause a warning, and are retried after 30 seconds', async () => {
  vi.useFakeTimers({ toFake: ['performance'] });
  onTestFinished(() => void vi.useRealTimers());
  isRefused = true;
  expect(await fastPath.apply(CONFIG)).toBe(false);
  expect(fastPath.problems).toMatchObject([{ code: 'fast-path-unavailable', severity: 'warning' }]);
  isRefused = false;
  vi.advanceTimersByTime(29_000);
  expect([await fastPath.apply(CONFIG), attempts]).toEqual([false, 1]);
  vi.advanceTimersByTime(1_000);
  expect([await fastPath.apply(CONFIG), fastPath.problems]).toEqual([true, []]);
});

test('the fast path is not attempted on kernels before 5.15', async () => {
  vi.mocked(release).mockReturnValue('5.4.0-200-generic');
  expect([await fastPath.apply(CONFIG), attempts]).toEqual([false, 0]);
  expect(fastPath.problems[0]?.text).toContain('Linux 5.4.0-200-generic is too old.');
});
