/** The requests with which the web UI reads its view of the hosts. */
import { expect, test } from 'vitest';
import type { AgentApi } from '../../../src/api/protocol.ts';
import { viewReader } from '../../../src/cli/view-reader.ts';
import { EXIT, TsflannelError } from '../../../src/lib/errors.ts';
import { fakeAgent } from '../agent/control/fake-agent.ts';

function readerOf(agent: AgentApi, requests: string[] = []): ReturnType<typeof viewReader> {
  return viewReader((method, params) => {
    requests.push(method);
    return agent[method](params, { signal: new AbortController().signal });
  });
}

test('each read of two hosts takes two requests', async () => {
  const requests: string[] = [];
  const read = readerOf(fakeAgent(), requests);
  expect((await read()).hosts).toMatchObject([{ health: 'healthy' }, { health: 'silent' }]);
  await read();
  expect(requests).toEqual(['overview', 'hostStatus', 'overview', 'hostStatus']);
});

test('an agent without the method overview gives the same view', async () => {
  const unknown = TsflannelError.of(
    'protocol-mismatch',
    EXIT.failed,
    'Unknown method.',
    'Restart the agent.',
  );
  const older = fakeAgent({ overview: () => Promise.reject(unknown) });
  expect(await readerOf(older)()).toEqual(await readerOf(fakeAgent())());
});
