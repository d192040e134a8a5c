/** What a running agent uses: the CPU time of its processes, and the traffic of its host. */
import { readFileSync } from 'node:fs';
import type { Agent } from '../support/lab/agent.ts';
import { processMicroseconds } from './cpu-time.ts';
import { sentBytes } from './machine.ts';
import { sum } from './statistics.ts';

export interface Usage {
  readonly cpuMs: number;
  /** Sent and received. */
  readonly bytes: number;
}

/** Returns a function that gives the usage from now on. */
export function usageMeter({ program: { pid } }: Agent): () => Usage {
  const before = usageSoFar(pid);
  return () => {
    const after = usageSoFar(pid);
    return { cpuMs: after.cpuMs - before.cpuMs, bytes: after.bytes - before.bytes };
  };
}

export function usageSoFar(pid: number): Usage {
  const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').split(' ').filter(Boolean);
  const microseconds = sum(children.map(Number).map(childMicroseconds)) + processMicroseconds(pid);
  const received = /eth0:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/net/dev`, 'utf8'))?.[1];
  return { cpuMs: microseconds / 1_000, bytes: sentBytes(pid) + Number(received) };
}

function childMicroseconds(pid: number): number {
  try {
    return processMicroseconds(pid);
  } catch {
    return 0; // it has just ended, and now counts for its parent
  }
}
