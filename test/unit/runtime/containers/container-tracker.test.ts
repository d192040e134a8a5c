/** Which signals mark a container as stopping, and for how long. */
import { afterEach, beforeEach, expect, test, vi } from 'vitest';
import { ContainerTracker } from '../../../../src/runtime/containers/container-tracker.ts';
import { parseContainer } from '../../../../src/runtime/containers/containers.ts';
import type { EngineNetwork } from '../../../../src/runtime/engine/engine.ts';
import type { EngineClient } from '../../../../src/runtime/engine/engine-client.ts';
import { parseEvent } from '../../../../src/runtime/engine/engine-event.ts';

const Id = 'c'.repeat(64);
const NetworkSettings = { Networks: { tsflannel: { NetworkID: 'n', IPAddress: '10.5.1.2' } } };

beforeEach(() => void vi.useFakeTimers({ toFake: ['performance'] }));
afterEach(() => void vi.useRealTimers());

async function track(Config: object) {
  const get = async (_: string, parse: (value: unknown) => unknown) => parse({ Config, NetworkSettings });
  const tracker = new ContainerTracker({ get } as unknown as EngineClient);
  const networks = [{ id: 'n', name: 'tsflannel' } as EngineNetwork];
  const read = async (): Promise<void> => {
    tracker.beginRead();
    await tracker.finishRead({ containers: [parseContainer({ Id, NetworkSettings })], networks });
  };
  await read();
  const send = (Action: string, signal?: string): void =>
    tracker.noteEvent(
      parseEvent(JSON.stringify({ Type: 'container', Action, Actor: { ID: Id, Attributes: { signal } } })),
    );
  return { read, send, isStopping: () => tracker.containers[0]?.isStopping === true };
}

test.each([
  [{}, '15', true],
  [{}, '9', true],
  [{}, '1', false],
  [{}, undefined, false],
  [{ StopSignal: 'SIGQUIT' }, '3', true],
  [{ StopSignal: 'quit' }, '3', true],
  [{ StopSignal: '3' }, '15', false],
  [{ StopSignal: 'SIGRTMIN+3' }, '37', true],
  [{ StopSignal: 'RTMAX-1' }, '63', true],
  [{ StopSignal: 'nonsense' }, undefined, false],
])('with %j, the signal %s marks a container as stopping: %s', async (config, signal, expected) => {
  const { send, isStopping } = await track(config);
  send('kill', signal);
  expect(isStopping()).toBe(expected);
});

test('a container is stopping until it ends, also beyond its own stop timeout', async () => {
  const { read, send, isStopping } = await track({ StopTimeout: 1 });
  send('kill', '15');
  send('kill', '1');
  vi.advanceTimersByTime(3_600_000);
  await read();
  expect(isStopping()).toBe(true);
  send('die');
  expect(isStopping()).toBe(false);
});

test('a signal that Docker reports after the end of a container does not count for its next run', async () => {
  const { read, send, isStopping } = await track({});
  send('die');
  send('kill', '9');
  send('start');
  await read();
  expect(isStopping()).toBe(false);
});
