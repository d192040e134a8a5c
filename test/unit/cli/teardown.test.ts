/** `down` and `leave`: how they stop the agent, and what they ask the teardown to do. */

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { Teardown } from '../../../src/agent/control/local-api.ts';
import type { AgentApi } from '../../../src/api/protocol.ts';
import { hasRestartPause, writeRestartPause } from '../../../src/cli/service/restart-pause.ts';
import { isService } from '../../../src/cli/service/service-manager.ts';
import { EXIT } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { hostA, refusing } from '../../support/fakes/fake-agent.ts';
import { noServices } from '../../support/samples/cli.ts';

vi.mock('../../../src/cli/service/restart-pause.ts');
vi.mock('../../../src/cli/service/service-manager.ts', { spy: true });

const teardown = vi.fn<Teardown>(async () => ({
  removed: ['2 routes', 'device flannel.1'],
  stays: ['The guard stays.'],
}));
beforeEach(() => void teardown.mockClear());
const { agent, file, json, path, refusal, run } = useFakeHost({ teardown });

/** Starts a process with this name and writes its id to agent.pid. It ends on SIGTERM. */
async function startProcess(name: string) {
  const child = spawn('cat', { argv0: name });
  onTestFinished(() => void child.kill());
  // `spawn` returns before the kernel has set the command line, so wait for a sign of life.
  child.stdin.write('\n');
  await once(child.stdout, 'data');
  mkdirSync(path('run'));
  file('run/agent.pid', `${child.pid}\n`);
  const version = async () => ({ version: '1.0.0', pid: child.pid ?? 0 });
  return { child, version, ended: once(child, 'exit') };
}

describe('down', () => {
  test('tears down the host when no agent is running', async () => {
    expect(await run('down')).toEqual({
      code: 0,
      stdout: 'removed 2 routes, device flannel.1\nThe guard stays.\n',
      stderr: '',
    });
    expect(teardown.mock.calls).toMatchObject([
      [{ purge: false, runDir: path('run'), dataDir: path('data') }],
    ]);
    expect(await json('down')).toEqual({
      changed: true,
      removed: ['2 routes', 'device flannel.1'],
      stays: ['The guard stays.'],
      cutOff: [],
    });
  });

  test('first stops a responsive agent and waits for it', async () => {
    const { child, version, ended } = await startProcess('tsflannel agent');
    const { asked } = await agent({ version, shutdown: async () => ({ killed: child.kill() }) });
    expect((await run('down')).code).toBe(0);
    await ended;
    expect([asked('shutdown').length, teardown.mock.calls.length]).toEqual([1, 1]);
  });

  test('finds an unresponsive agent by its pid', async () => {
    const { ended } = await startProcess('tsflannel agent');
    expect((await run('down')).code).toBe(0);
    await ended;
  });

  test('does not signal a pid that another program has reused', async () => {
    const { child } = await startProcess('another');
    expect((await run('down')).code).toBe(0);
    expect(child.exitCode ?? child.signalCode).toBeNull();
  });

  test('--purge without a terminal or --yes exits 9 and changes nothing', async () => {
    expect(await refusal('down --purge')).toMatchObject({ code: 'needs-yes', exitCode: 9 });
    expect(teardown).not.toHaveBeenCalled();
  });

  test('--purge on a terminal proceeds only on an explicit yes', async () => {
    expect((await run('down --purge', { isTTY: true, stdin: 'no\n' })).code).toBe(9);
    expect((await run('down --purge', { isTTY: true, stdin: '' })).code).toBe(9);
    expect(teardown).not.toHaveBeenCalled();
    const asked = await run('down --purge', { isTTY: true, stdin: 'yes\n' });
    expect(asked.code).toBe(0);
    expect(asked.stderr).toContain(path('data'));
  });

  test('--purge --yes purges without prompting', async () => {
    expect((await run('down --purge --yes')).code).toBe(0);
    expect((await run('down --purge', { environment: { TSFLANNEL_YES: 'true' } })).code).toBe(0);
    expect(teardown.mock.calls.map(([{ purge }]) => purge)).toEqual([true, true]);
  });

  test('returns the exit code of a failed teardown', async () => {
    teardown.mockImplementationOnce(refusing('directory-in-use', EXIT.conflict, 'In use.', 'Stop it.'));
    expect((await run('down')).code).toBe(7);
  });
});

describe('leave', () => {
  test('releases the lease, stops the agent and tears down the host', async () => {
    const { child, version, ended } = await startProcess('tsflannel agent');
    const leave: AgentApi['leave'] = async () => {
      expect(teardown).not.toHaveBeenCalled();
      child.kill();
      return { node: hostA, subnet: '10.5.42.0/24' };
    };
    const { asked } = await agent({ version, leave });
    const stdout = 'host-a has left and released 10.5.42.0/24\nThe guard stays.\n';
    expect(await run('leave --yes')).toMatchObject({ code: 0, stdout });
    expect([asked('leave'), teardown.mock.calls]).toMatchObject([[{ yes: true }], [[{ purge: false }]]]);
    await ended;
  });

  test('changes nothing if it is rejected', async () => {
    await agent({
      leave: refusing('containers', EXIT.unsafe, 'Containers run.', 'Stop them, or give --yes.'),
    });
    expect((await run('leave')).code).toBe(9);
    expect(teardown).not.toHaveBeenCalled();
  });
});

describe('the systemd service during teardown', () => {
  const services = { ...noServices, hasUnit: async () => true };

  test('is managed only for an agent that uses the default directories', async () => {
    const standard = { dataDir: '/var/lib/tsflannel', runDir: '/run/tsflannel' };
    expect(await isService(services, standard)).toBe(true);
    expect(await isService(services, { ...standard, runDir: '/run/other' })).toBe(false);
    expect(await isService(noServices, standard)).toBe(false);
  });

  test('is told which unit files were removed', async () => {
    const reload = vi.fn(async () => undefined);
    const options = { services: { ...noServices, reload } };
    const dropIn = '/etc/systemd/system/docker.service.d/tsflannel.conf';
    teardown.mockResolvedValueOnce({ removed: [dropIn], stays: [] });
    expect(await run('down', options)).toMatchObject({ code: 0, stdout: `removed ${dropIn}\n` });
    expect(reload).toHaveBeenCalledOnce();
    expect((await run('down', options)).code).toBe(0);
    expect(reload).toHaveBeenCalledOnce();
  });

  test("loses the pause between restarts, unless that is another agent's", async () => {
    onTestFinished(() => {
      for (const mock of [isService, hasRestartPause]) vi.mocked(mock).mockReset();
    });
    const reload = vi.fn(async () => undefined);
    const options = { services: { ...services, reload, stop: async () => undefined } };
    vi.mocked(hasRestartPause).mockReturnValue(true);
    expect((await run('down', options)).code).toBe(0);
    expect(writeRestartPause).not.toHaveBeenCalled();
    vi.mocked(isService).mockResolvedValue(true);
    expect((await run('down', options)).code).toBe(0);
    expect(writeRestartPause).toHaveBeenCalledExactlyOnceWith(false);
    expect(reload).toHaveBeenCalledOnce();
  });

  test('is not touched for an agent with other directories', async () => {
    expect((await run('down', { services })).code).toBe(0);
  });
});
