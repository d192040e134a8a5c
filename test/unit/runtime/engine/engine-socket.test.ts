/** Tells the state of an engine without connecting to it, from files like Docker's and a fake `systemctl`. */
import { renameSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import {
  accepts,
  engineCondition,
  engineSocket,
  isAnotherStart,
  isEngineRunning,
  lastStart,
} from '../../../../src/runtime/engine/engine-socket.ts';
import { FileTree } from '../../../support/file-tree.ts';

let directory: string;
let path: string;
let pidFile: string;
let server: Server;
beforeEach(async () => {
  directory = new FileTree().root;
  path = join(directory, 'docker.sock');
  pidFile = join(directory, 'docker.pid');
  server = await listen();
});
afterEach(async () => {
  await new Promise((resolve) => server.close(resolve));
  vi.unstubAllEnvs();
  vi.restoreAllMocks();
});

async function listen(): Promise<Server> {
  const listening = createServer();
  await new Promise<void>((resolve) => listening.listen(path, resolve));
  return listening;
}

/** A pid that no process has: the highest that Linux can give. */
const DEAD = 4_194_303;

test("the Docker socket is found where Docker's clients look, if it is local", () => {
  const system = { path: '/run/docker.sock' };
  expect(engineSocket({})).toEqual(system);
  expect(engineSocket({ DOCKER_HOST: 'tcp://10.0.0.1:2376' })).toEqual(system);
  expect(engineSocket({ DOCKER_HOST: 'unix:///srv/d.sock' })).toEqual({ path: '/srv/d.sock' });
  expect(engineSocket({ DOCKER_HOST: 'unix:///var/run/docker.sock' })).toEqual(system);
});

describe('Docker start detection', () => {
  test('finds a daemon by its socket, wherever its pid file is', async () => {
    expect(await lastStart({ path })).toMatchObject({ process: null });
    expect(await lastStart({ path: `${path}.none` })).toBe(null);
  });

  test('sees a new process as a new start, and a killed process as no daemon', async () => {
    const start = async (pid: number) => {
      writeFileSync(pidFile, `${pid}`);
      const found = await lastStart({ path });
      if (found === null) throw new Error('no start');
      return found;
    };
    const first = await start(process.pid);
    expect(isAnotherStart(first, null)).toBe(true);
    expect(isAnotherStart((await lastStart({ path })) ?? first, first)).toBe(false);
    expect(isAnotherStart(await start(process.ppid), first)).toBe(true);
    expect(isAnotherStart(await start(DEAD), first)).toBe(false);
    // The next start may get the same pid, as after a reboot.
    expect(isAnotherStart(await start(process.pid), first)).toBe(true);
  });

  test('sees no new start in a pid file that a stopping engine removes while it is read', async () => {
    writeFileSync(pidFile, `${process.pid}`);
    const running = await lastStart({ path });
    // The check of the process comes after the file was read.
    vi.spyOn(process, 'kill').mockImplementationOnce(() => {
      rmSync(pidFile);
      return true;
    });
    expect(await lastStart({ path })).toEqual({ socket: running?.socket, process: null });
  });

  test('sees a recreated socket as a new start, as happens without systemd', async () => {
    const first = await lastStart({ path });
    // The old file is kept, so that the new one cannot get its inode.
    renameSync(path, `${path}.old`);
    const next = await listen();
    const second = await lastStart({ path });
    await new Promise((resolve) => next.close(resolve));
    expect(second !== null && isAnotherStart(second, first)).toBe(true);
  });
});

describe('under systemd', () => {
  function systemctl(listener: string, service: string, listensAt = path): void {
    const answer = `Listen=${listensAt} (Stream)\\nActiveState=${listener}\\n\\nActiveState=${service}\\n`;
    writeFileSync(join(directory, 'systemctl'), `#!/bin/sh\nprintf '${answer}'\n`, { mode: 0o755 });
    vi.stubEnv('PATH', `${directory}:${process.env['PATH']}`);
  }

  test.each([
    ['active', 'active', 'yes'],
    ['active', 'reloading', 'yes'],
    ['active', 'activating', 'not yet'],
    ['active', 'deactivating', 'no'],
    ['active', 'inactive', 'no'],
    ['active', 'failed', 'no'],
    // systemd listens before it has changed the socket's group.
    ['activating', 'inactive', 'no'],
    // This engine was started by hand, or by another service.
    ['inactive', 'inactive', 'yes'],
  ])(
    'with docker.socket %s and docker.service %s, Docker accepts connections: %s',
    async (listener, service, answer) => {
      systemctl(listener, service);
      writeFileSync(pidFile, `${process.pid}`);
      const socket = { path };
      const start = await lastStart(socket);
      expect(start && (await accepts(start))).toBe(answer);
      expect(await isEngineRunning(socket)).toBe(answer === 'yes');
    },
  );

  test('an engine without a pid file is running if it listens, and stopped if it has left its socket file', async () => {
    systemctl('inactive', 'inactive');
    expect(await engineCondition({ DOCKER_HOST: `unix://${path}` })).toBe('running');
    writeFileSync(`${path}.stale`, '');
    expect(await engineCondition({ DOCKER_HOST: `unix://${path}.stale` })).toBe('stopped');
  });

  test('the socket of docker.socket is recognised by any path, and other sockets are unaffected', async () => {
    symlinkSync(path, join(directory, 'link.sock'));
    systemctl('active', 'inactive', join(directory, 'link.sock'));
    expect(await isEngineRunning({ path })).toBe(false);
    systemctl('active', 'inactive', join(directory, 'other.sock'));
    expect(await isEngineRunning({ path })).toBe(true);
  });
});
