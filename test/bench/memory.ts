/** Reads the memory of a process, in MB of a million bytes. */
import { readFileSync } from 'node:fs';

/** `private` is the resident memory without mapped files, which other processes share and the kernel can drop. */
const FIELDS = { resident: 'VmRSS', private: 'RssAnon', peak: 'VmHWM' } as const;

export type MemoryKind = keyof typeof FIELDS;

/** A process that has ended has none. */
export function memoryMb(pid: number, kind: MemoryKind): number {
  const status = readFileSync(`/proc/${pid}/status`, 'utf8');
  const kibibytes = new RegExp(`^${FIELDS[kind]}:\\s+(\\d+)`, 'm').exec(status)?.[1] ?? 0;
  return (Number(kibibytes) * 1_024) / 1e6;
}
