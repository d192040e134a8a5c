/**
 * Preloaded into `tsflannel`, this kills the process right after the step whose number is in KILL_AT_STEP, and prints
 * that step. A step is anything that changes a host: a rename, a request that is no query, a removal or creation by
 * `docker`, and the first bytes of a copy.
 */
import type childProcess from 'node:child_process';
import { subscribe } from 'node:diagnostics_channel';
import { writeSync } from 'node:fs';
import promises from 'node:fs/promises';
import type { ClientRequest } from 'node:http';
import { syncBuiltinESMExports } from 'node:module';

let left = Number(process.env['KILL_AT_STEP']);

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
  if (/^(POST|DELETE)/.test(method) && path.includes('/containers/')) step(`${method} ${path}`);
});

subscribe('child_process', (message) => {
  const child = (message as { readonly process: childProcess.ChildProcess }).process;
  // The message comes before the child has its arguments and streams.
  process.nextTick(() => {
    const line = child.spawnargs.join(' ');
    if (line.startsWith('tar --extract')) stepAtFirstWrite(child);
    if (/^docker (volume (rm|create.* -- shop_data$)|compose up --no-start)/.test(line))
      child.once('exit', () => step(line));
  });
});

function stepAtFirstWrite({ stdin }: childProcess.ChildProcess): void {
  if (stdin === null) return;
  const { write } = stdin;
  stdin.write = (chunk: Buffer) => {
    stdin.write = write;
    const hasRoom = stdin.write(chunk);
    step('a part of a copy');
    return hasRoom;
  };
}

syncBuiltinESMExports();
