/** Preloaded into `spread --all`, this kills the process once it has sent the step in KILL_AT_REQUEST to another host. */
import type { ChildProcess } from 'node:child_process';
import { subscribe } from 'node:diagnostics_channel';

const start = `{"step":"${process.env['KILL_AT_REQUEST']}"`;

subscribe('child_process', (message) => {
  const child = (message as { readonly process: ChildProcess }).process;
  // The message comes before the child has its streams.
  process.nextTick(() => {
    const { stdin } = child;
    if (stdin === null || child.spawnfile !== 'ssh') return;
    const write = stdin.write.bind(stdin);
    stdin.write = ((chunk: string, done?: () => void) =>
      write(
        chunk,
        String(chunk).startsWith(start) ? () => process.kill(process.pid, 'SIGKILL') : done,
      )) as typeof write;
  });
});
