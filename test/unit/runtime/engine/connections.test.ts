import { expect, test } from 'vitest';
import { EngineClient } from '../../../../src/runtime/engine/engine-client.ts';
import { FakeEngine } from '../../../support/fakes/fake-engine.ts';

test('a late request opens no connection to a Docker that is stopping, which systemd would start again', async () => {
  await using engine = await FakeEngine.start();
  const answer = engine.hold('/info');
  const isRunning = async (): Promise<boolean> => {
    answer();
    return false;
  };
  using client = await EngineClient.connect(engine.socket, undefined, isRunning);
  await Promise.all(['/info', '/networks'].map((path) => client.get(path, String)));
  expect(engine.connections).toBe(2);
});
