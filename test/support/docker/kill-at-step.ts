/**
 * Preloaded into `tsflannel`, this kills the process right after the step whose number is in KILL_AT_STEP, and prints
 * that step. A step is anything that changes a host: a rename, a request that is no query, a removal or creation by
 * `docker`, a script on the old host that creates something, and a part of the first and the last pass.
 */
import childProcess from 'node:child_process';
import { subscribe } from 'node:diagnostics_channel';
import { writeSync } from 'node:fs';
import promises from 'node:fs/promises';
import type { ClientRequest } from 'node:http';
import { syncBuiltinESMExports } from 'node:module';

let left = Number(process.env['KILL_AT_STEP']);
/** The pass whose start is still to become a step. The others are none, because their number varies. */
let nextPass: string | null = 'first';

function step(name: string): void {
  if (--left !== 0) return;
  writeSync(2, `\nKilled after: ${name}\n`);
  process.kill(process.pid, 'SIGKILL');
}

const { rename } = promises;
promises.rename = async (from, to) => {
  await rename(from, to);
  step(`rename to ${to}`);
};

subscribe('http.client.response.finish', (message) => {
  const { method, path } = (message as { readonly request: ClientRequest }).request;
  if (path.endsWith('/stop')) nextPass = 'last';
  if (/^(POST|DELETE)/.test(method) && path.includes('/containers/')) step(`${method} ${path}`);
});

subscribe('child_process', (message) => {
  const child = (message as { readonly process: childProcess.ChildProcess }).process;
  // The message comes before the child has its arguments and streams.
  process.nextTick(() => {
    const line = child.spawnargs.join(' ');
    if (line.includes('--rsh=')) stepInPass(child);
    if (/^docker (volume (rm|create.* -- shop_data$)|compose up --no-start)/.test(line))
      child.once('exit', () => step(line));
  });
});

// A script is sent at once, before the message above is handled.
const { spawn } = childProcess;
childProcess.spawn = ((...args: Parameters<typeof spawn>) => {
  const child = spawn(...args);
  if (args[0] === 'ssh') stepAfterScript(child);
  return child;
}) as typeof spawn;

/** The receiver prints its progress once it has begun to write a file. */
function stepInPass(receiver: childProcess.ChildProcess): void {
  const name = nextPass;
  nextPass = null;
  if (name !== null) receiver.stdout?.once('data', () => step(`a part of the ${name} pass`));
}

function stepAfterScript(ssh: childProcess.ChildProcess): void {
  const { stdin } = ssh;
  if (stdin === null) return;
  const end = stdin.end.bind(stdin);
  stdin.end = (script?: unknown) => {
    end(script);
    // The kept image is created beside the last pass, so only its start has a fixed place among the steps.
    if (String(script).includes('docker tag')) step('the start of the kept image');
    if (String(script).includes('--label=')) ssh.once('exit', () => step('docker create'));
    return stdin;
  };
}

syncBuiltinESMExports();
