/** egress.json, which passes the confined bridges and the records on to the next agent. */
import { rm } from 'node:fs/promises';
import { readFileBounded, writeFileAtomic } from '../../../lib/atomic-file.ts';
import {
  array,
  object,
  oneOf,
  type Parsed,
  parseJsonBytes,
  unlessMalformed,
} from '../../../lib/strict-json.ts';
import { egressHistory } from './egress-log.ts';
import { projectBridge } from './project-bridges.ts';

const FILE_BYTES_MAX: number = 16 << 20;

const egressFile = object({ formatVersion: oneOf(1), bridges: array(projectBridge), history: egressHistory });
export type EgressFile = Parsed<typeof egressFile>;

/** Null if the file is missing, damaged or unreadable. */
export async function readEgressFile(path: string): Promise<EgressFile | null> {
  const bytes = await readFileBounded(path, FILE_BYTES_MAX).catch(() => undefined);
  if (bytes === undefined) return null;
  return unlessMalformed(() => egressFile(parseJsonBytes(bytes, FILE_BYTES_MAX))) ?? null;
}

/** Null removes the file. */
export async function writeEgressFile(path: string, content: EgressFile | null): Promise<void> {
  if (content === null) await rm(path, { force: true });
  else await writeFileAtomic(path, `${JSON.stringify(content)}\n`, { mode: 0o600 });
}
