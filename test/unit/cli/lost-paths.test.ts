import { expect, onTestFinished, test, vi } from 'vitest';
import type { PathState } from '../../../src/api/status.ts';
import { buildStatus } from '../../../src/diagnose/status/health.ts';
import { EXIT, TsflannelError } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { hostA, hostB } from '../../support/fakes/fake-agent.ts';
import { fakeUserError } from '../../support/fakes/fake-error.ts';
import { healthy, peer } from '../../support/samples/status.ts';

const host = useFakeHost();

/** An agent whose queries to host-b report these paths to host-a in turn. Then the command's wait is over, and they fail. */
async function agentWithReports(...paths: PathState[]): Promise<void> {
  const clock = vi.spyOn(performance, 'now').mockReturnValue(0);
  onTestFinished(() => clock.mockRestore());
  await host.agent({
    async hostStatus({ id }) {
      const status = { ...buildStatus(healthy), peers: [] };
      if (id === hostA.id) return { status, reason: null };
      const path = paths.shift();
      if (path === undefined)
        throw new TsflannelError(fakeUserError('timeout', EXIT.failed, 'No response.', 'Retry.'));
      if (paths.length === 0) clock.mockReturnValue(60_000);
      const peers = [{ ...peer, ...hostA, path }];
      return { status: { ...status, node: { ...status.node, ...hostB }, peers }, reason: null };
    },
  });
}

test('config set names a lost path whose host has stopped responding, names that host, and exits 0', async () => {
  await agentWithReports('vxlan', 'down');
  const { code, stdout } = await host.run('config set Backend.Port=4789');
  expect(code).toBe(EXIT.ok);
  expect(stdout).toMatch(
    /between host-a and host-b\.\nWarning: host-b did not respond[\s\S]*config rollback/,
  );
});

test('config set --json has no field "unreachable" for a host that merely does not respond', async () => {
  await agentWithReports();
  const document = await host.json('config set Backend.Port=4789');
  expect(document.silentHosts).toEqual(['host-b']);
  expect(document).not.toHaveProperty('unreachable');
});
