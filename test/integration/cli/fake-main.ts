/**
 * The command line as a real program, with a fake agent that behaves as the variable FAKE_AGENT says. process.test.ts
 * bundles and runs it, to test what needs a process of its own: the process list, signals and `--detach`.
 */
import { writeFileSync } from 'node:fs';
import { mock } from 'node:test';
import type { Launcher, Ready, Running } from '../../../src/agent/control/local-api.ts';
import { runCli } from '../../../src/cli/run.ts';
import { EXIT, type ExitCode, TsflannelError, userError } from '../../../src/lib/errors.ts';
import { initReady, noMemoryLimits, noServices, ready, unexpected } from '../../support/samples/cli.ts';

const mode = process.env['FAKE_AGENT'] ?? 'ready';
// An agent that never stops lets the 5 s that it has for that pass at once.
if (mode === 'stuck') mock.timers.enable({ apis: ['setTimeout'] });

function start<R extends Ready>(answer: R): Running<R> {
  const busy = setInterval(() => undefined, 1_000);
  let end: (code: ExitCode) => void = () => undefined;
  const stopped = new Promise<ExitCode>((resolve) => {
    end = resolve;
  });
  const stop = async (): Promise<void> => {
    if (mode === 'stuck') return mock.timers.tick(5_000);
    clearInterval(busy);
    end(EXIT.ok);
  };
  const never = mode === 'silent' || mode === 'stuck';
  return { ready: never ? new Promise(() => undefined) : Promise.resolve(answer), stopped, stop };
}

async function launch<R extends Ready>(answer: R): Promise<Running<R>> {
  if (mode === 'refuse-late') await new Promise((resolve) => setTimeout(resolve, 100));
  if (mode.startsWith('refuse'))
    throw new TsflannelError(
      userError('token-expired', EXIT.refused, 'The token has expired.', 'Make another.'),
    );
  if (mode === 'locked')
    throw TsflannelError.of('directory-in-use', EXIT.conflict, 'The data directory is in use.', 'Stop it.');
  if (mode === 'die') process.exit(42);
  if (mode === 'stall') await new Promise(() => undefined);
  if (mode === 'hang') await new Promise((resolve) => setTimeout(resolve, 600_000));
  return start(answer);
}

const launcher: Launcher = {
  check: unexpected,
  init: () => launch(initReady),
  async join({ token }) {
    const seen = process.env['FAKE_SEEN'];
    if (seen !== undefined) writeFileSync(seen, JSON.stringify({ token, argv: process.argv.slice(2) }));
    return await launch(ready);
  },
  agent({ log }) {
    // The log fills up once the agent runs, as during an outage.
    process.on('SIGUSR2', () => {
      for (let line = 0; line < 10_000; line++) log.warn('peer-down', 'A peer is unreachable.');
    });
    return launch(ready);
  },
};

const deps = {
  launcher: async () => launcher,
  teardown: unexpected,
  recovery: unexpected,
  uninstaller: unexpected,
  memoryLimits: noMemoryLimits,
  services: noServices,
};
void runCli(process.argv, deps).then((code) => process.exit(code));
