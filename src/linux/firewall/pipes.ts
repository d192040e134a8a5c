/**
 * Real pipes to and from a firewall tool. Node's own "pipe" is a socket, which nft 1.0.9 refuses to read. A socket also holds
 * only a few hundred writes, and nft writes word by word, so a long listing would need hundreds of turns of the event loop.
 */
import { Socket } from 'node:net';
import { getSystemErrorName } from 'node:util';
import { HostError } from '../../lib/errors.ts';
import * as libc from '../syscalls/libc.ts';

const O_CLOEXEC = 0o2000000;

/**
 * A pipe to or from a tool. Dispose of it once the tool has started, which closes this process's copy of the
 * tool's end.
 */
export interface ToolPipe extends Disposable {
  readonly toolEnd: number;
  readonly ownEnd: Socket;
}

export function openPipe(direction: 'to-tool' | 'from-tool'): ToolPipe {
  const ends = new Int32Array(2);
  if (libc.pipe2(ends, O_CLOEXEC) !== 0) throw new HostError(`pipe2: ${getSystemErrorName(-libc.errno())}`);
  const [readEnd = -1, writeEnd = -1] = ends;
  const isToTool = direction === 'to-tool';
  const toolEnd = isToTool ? readEnd : writeEnd;
  return {
    toolEnd,
    ownEnd: new Socket({ fd: isToTool ? writeEnd : readEnd, readable: !isToTool, writable: isToTool }),
    [Symbol.dispose]: () => void libc.close(toolEnd),
  };
}
