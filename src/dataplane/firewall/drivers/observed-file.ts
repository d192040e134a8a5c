/**
 * observed.json keeps what the agent has seen on this host and cannot read from the kernel again. It describes the running
 * kernel, and is ignored after a reboot. It is apart from found.json, in which earlier versions accept no further keys.
 */
import { rm } from 'node:fs/promises';
import { readFileBounded, writeFileAtomic } from '../../../lib/atomic-file.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  canonicalJson,
  list,
  nullable,
  oneOf,
  openObject,
  parseJsonBytes,
  string,
  unlessMalformed,
} from '../../../lib/strict-json.ts';
import { RULE_PLACES, type SeenRules } from '../inspection/docker-rules.ts';
import { BASELINE_ENTRIES_MAX, type Baseline } from '../inspection/routing-zones.ts';

export const OBSERVED_FILE = 'observed.json';
const FORMAT_VERSION = 1;
/** Room for the largest baselines of both families, at a kilobyte for a rule. */
const FILE_BYTES_MAX: number = 16 << 20;

/** The observations of one address family. */
export interface Observed {
  /** What the host had before we turned forwarding on; null if we did not. */
  readonly baseline: Baseline | null;
  /** Where Docker has had rules; null until it has responded. */
  readonly docker: SeenRules | null;
}

export type ObservedFamilies = Readonly<Record<Family, Observed>>;

export const NOTHING_OBSERVED: Observed = { baseline: null, docker: null };

const entries = list(string, BASELINE_ENTRIES_MAX);
const observed = openObject({
  baseline: nullable(openObject({ interfaces: entries, rules: entries })),
  docker: nullable(openObject({ run: string, places: list(oneOf(...RULE_PLACES), RULE_PLACES.length) })),
});
const observedFile = openObject({
  formatVersion: oneOf(FORMAT_VERSION),
  bootId: string,
  4: observed,
  6: observed,
});

/** Reads observed.json. A file that is missing, malformed or older than the last boot counts as empty. */
export async function readObserved(path: string, bootId: string): Promise<ObservedFamilies> {
  const bytes = await readFileBounded(path, FILE_BYTES_MAX);
  const file = bytes && unlessMalformed(() => observedFile(parseJsonBytes(bytes, FILE_BYTES_MAX)));
  return file?.bootId === bootId ? { 4: file[4], 6: file[6] } : { 4: NOTHING_OBSERVED, 6: NOTHING_OBSERVED };
}

/** Writes observed.json, or removes it if nothing is observed. */
export async function writeObserved(path: string, bootId: string, families: ObservedFamilies): Promise<void> {
  if (Object.values(families).every(({ baseline, docker }) => baseline === null && docker === null))
    return await rm(path, { force: true });
  const content = `${canonicalJson({ formatVersion: FORMAT_VERSION, bootId, ...families })}\n`;
  await writeFileAtomic(path, content, { mode: 0o600, parentMode: 0o755 });
}
