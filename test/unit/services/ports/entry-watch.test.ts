import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import type { ForwardedPort } from '../../../../src/cluster/state/ports/forwarded-ports.ts';
import type { PortRange } from '../../../../src/config/ports.ts';
import type { PortState } from '../../../../src/linux/probes/tcp-probe.ts';
import { EntryWatch, type Watched, type WatchedSystem } from '../../../../src/services/ports/entry-watch.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { far, range } from './samples.ts';

const HTTP = range('80');
const NAMED: ForwardedPort = { ...HTTP, target: 80, on: [node(1)], to: [node(2)] };
const ON_ALL: ForwardedPort = { ...NAMED, on: 'all' };

let listening: readonly PortRange[];
let watch: EntryWatch;
const probePort = vi.fn<WatchedSystem['probePort']>();
const listeningPorts = vi.fn<WatchedSystem['listeningPorts']>();
const onChange = vi.fn();
const onError = vi.fn();

beforeEach(() => {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'performance'] });
  listening = [];
  probePort.mockReset().mockResolvedValue('closed');
  listeningPorts.mockReset().mockImplementation(() => [...listening]);
  onChange.mockReset();
  onError.mockReset();
  watch = new EntryWatch({ probePort, listeningPorts }, onChange, onError);
});

afterEach(async () => {
  await watch[Symbol.asyncDispose]();
  vi.useRealTimers();
});

const pass = (ms: number): Promise<unknown> => vi.advanceTimersByTimeAsync(ms);

/** Watches a port with one target, until the first poll has ended. */
async function start(port: ForwardedPort, more: Partial<Watched> = {}): Promise<void> {
  watch.watch({ ports: [port], published: [], addresses: [far(2)], ...more });
  await pass(10);
}

/** A probe that gets no response until it is aborted. */
const hangs: WatchedSystem['probePort'] = (_, signal) =>
  new Promise<PortState>((resolve) => signal.addEventListener('abort', () => resolve('filtered')));

describe('the probes of the tunnel', () => {
  test('go to port 9 of each target, and only a missing response counts against it', async () => {
    const states: Record<string, PortState> = { [far(2)]: 'closed', [far(3)]: 'filtered', [far(4)]: 'open' };
    probePort.mockImplementation(async ({ to }) => states[to] ?? expect.unreachable());
    await start(NAMED, { addresses: [2, 3, 4].map(far) });
    expect(probePort.mock.calls.map(([probe]) => probe)).toEqual(
      [2, 3, 4].map((host) => ({ to: far(host), port: 9 })),
    );
    expect([...watch.unresponsive]).toEqual([far(3)]);
    expect(onChange).toHaveBeenCalledOnce();
  });

  test('are repeated every five seconds, and report no change while there is none', async () => {
    await start(NAMED);
    await pass(4_900);
    expect(probePort).toHaveBeenCalledTimes(1);
    await pass(200);
    expect(probePort).toHaveBeenCalledTimes(2);
    expect(onChange).not.toHaveBeenCalled();
  });

  test('notice within a second that a target is back', async () => {
    probePort.mockResolvedValueOnce('filtered');
    await start(NAMED);
    await pass(900);
    expect(watch.unresponsive.size).toBe(1);
    await pass(200);
    expect(watch.unresponsive.size).toBe(0);
    expect(onChange).toHaveBeenCalledTimes(2);
  });

  test('wait long enough for a repeated SYN', async () => {
    probePort.mockImplementation(hangs);
    await start(NAMED);
    await pass(2_400);
    expect(watch.unresponsive.size).toBe(0);
    await pass(200);
    expect(watch.unresponsive.size).toBe(1);
  });

  test('blame no target when the agent stops during one', async () => {
    probePort.mockImplementation(hangs);
    await start(NAMED);
    await watch[Symbol.asyncDispose]();
    expect(watch.unresponsive.size).toBe(0);
    expect(onChange).not.toHaveBeenCalled();
  });

  test('start at once for a new target and on request, but not for the same targets', async () => {
    await start(NAMED);
    await start(NAMED);
    expect(probePort).toHaveBeenCalledTimes(1);
    await start(NAMED, { addresses: [far(3)] });
    expect(probePort).toHaveBeenCalledTimes(2);
    await watch.refresh();
    expect(probePort).toHaveBeenCalledTimes(3);
  });

  test('report their failure', async () => {
    const failure = new Error('too many open files');
    probePort.mockRejectedValue(failure);
    await start(NAMED);
    expect(onError).toHaveBeenCalledWith(failure);
  });
});

test('a host without ports reads no sockets, and does not poll', async () => {
  await start(NAMED, { ports: [] });
  expect(probePort).not.toHaveBeenCalled();
  await watch.refresh();
  await pass(60_000);
  expect(probePort).toHaveBeenCalledOnce();
  expect(listeningPorts).not.toHaveBeenCalled();
});

describe("a program's socket", () => {
  test('counts at once if it is there before the port, and only on a watched port', () => {
    listening = [HTTP, range('80/udp'), range('22')];
    watch.watch({ ports: [NAMED], published: [], addresses: [] });
    expect(watch.sockets).toEqual([HTTP]);
  });

  test('that appears later counts after five seconds, also if the targets change meanwhile', async () => {
    await start(NAMED);
    listening = [HTTP];
    await start(NAMED, { addresses: [far(3)] });
    await pass(4_500);
    expect(watch.sockets).toEqual([]);
    await pass(1_000);
    expect(watch.sockets).toEqual([HTTP]);
    expect(onChange).toHaveBeenCalledOnce();
  });

  test('that closes within those seconds starts from the beginning when it is back', async () => {
    await start(ON_ALL);
    listening = [HTTP];
    await watch.refresh();
    listening = [];
    await pass(6_500);
    listening = [HTTP];
    await watch.refresh();
    expect(watch.sockets).toEqual([]);
  });

  test('no longer counts once a container turns out to publish the port', async () => {
    listening = [HTTP];
    await start(ON_ALL, { published: [range('443')] });
    expect(watch.sockets).toEqual([HTTP]);
    await start(ON_ALL, { published: [range('443'), HTTP] });
    expect(watch.sockets).toEqual([]);
  });

  test('keeps its port under "all" for 30 seconds after it has closed', async () => {
    listening = [HTTP];
    await start(ON_ALL);
    listening = [];
    await pass(29_500);
    await watch.refresh();
    expect(watch.sockets).toEqual([HTTP]);
    await pass(1_000);
    await watch.refresh();
    expect(watch.sockets).toEqual([]);
  });

  test('is forgotten by a named entry at the next poll after it has closed', async () => {
    listening = [HTTP];
    await start(NAMED);
    listening = [];
    await pass(5_100);
    expect(watch.sockets).toEqual([]);
  });
});
