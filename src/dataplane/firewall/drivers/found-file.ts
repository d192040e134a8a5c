/**
 * found.json records what this host was like before we changed it: the old values of sysctls, and which parts of
 * iptables' `filter` table were missing. The file is written before each change, so that `down` can restore the host
 * even after the agent was killed. It describes the running kernel, and is ignored after a reboot.
 */
import { rm } from 'node:fs/promises';
import { readFileBounded, writeFileAtomic } from '../../../lib/atomic-file.ts';
import { EXIT, TsflannelError, userError } from '../../../lib/errors.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  boolean,
  canonicalJson,
  DecodeError,
  Fields,
  oneOf,
  type Parser,
  parseJsonBytes,
  record,
  text,
} from '../../../lib/strict-json.ts';
import { SYSCTL_KEY } from '../../../linux/sysctl.ts';
import type { FilterFound } from '../rules/iptables-filter.ts';

const FORMAT_VERSION = 1;
/** The size limit of the file, which has only a few lines. */
const FILE_BYTES_MAX: number = 16 << 10;

export interface Found {
  /** Old values of the sysctls that we have changed, by key. */
  readonly sysctls: Readonly<Record<string, string>>;
  /** For each address family in which we changed iptables' `filter` table, what the table was like before. */
  readonly filters: Readonly<Partial<Record<Family, FilterFound>>>;
}

const NOTHING_FOUND: Found = { sysctls: {}, filters: {} };

/** Reads found.json. Returns NOTHING_FOUND if it is missing or predates the last boot, which undid our changes. */
export async function readFound(path: string, bootId: string): Promise<Found> {
  const bytes = await readFileBounded(path, FILE_BYTES_MAX);
  if (bytes === undefined) return NOTHING_FOUND;
  try {
    const { bootId: writtenIn, ...found } = foundFile(parseJsonBytes(bytes, FILE_BYTES_MAX));
    return writtenIn === bootId ? found : NOTHING_FOUND;
  } catch (cause) {
    if (!(cause instanceof DecodeError)) throw cause;
    const sentence = `The saved firewall state in ${path} is corrupt: ${cause.message}.`;
    const fix = 'Delete the file. The original forwarding policy and sysctls will then not be restored.';
    throw new TsflannelError(userError('damaged-firewall-file', EXIT.failed, sentence, fix), { cause });
  }
}

export async function writeFound(path: string, bootId: string, found: Found): Promise<void> {
  const content = `${canonicalJson({ formatVersion: FORMAT_VERSION, bootId, ...found })}\n`;
  await writeFileAtomic(path, content, { mode: 0o600, parentMode: 0o755 });
}

export async function removeFound(path: string): Promise<void> {
  await rm(path, { force: true });
}

const filter: Parser<FilterFound> = record((fields) => ({
  dockerUserMissing: fields.get('dockerUserMissing', boolean),
  userJumpMissing: fields.get('userJumpMissing', boolean),
  forwardPolicyAccept: fields.get('forwardPolicyAccept', boolean),
}));

const foundFile: Parser<Found & { readonly bootId: string }> = record((fields) => {
  fields.get('formatVersion', oneOf(FORMAT_VERSION));
  return {
    bootId: fields.get('bootId', text(/^[0-9a-f-]{0,36}$/)),
    sysctls: fields.get('sysctls', sysctls),
    filters: fields.get('filters', filters),
  };
});

const filters: Parser<Found['filters']> = record((fields) => ({
  ...(fields.has('4') ? { 4: fields.get('4', filter) } : {}),
  ...(fields.has('6') ? { 6: fields.get('6', filter) } : {}),
}));

function sysctls(value: unknown): Readonly<Record<string, string>> {
  const fields = new Fields(value);
  const keys = Object.keys(Object(value)).filter((key) => SYSCTL_KEY.test(key));
  const old = keys.map((key) => [key, fields.get(key, text(/^\d{1,5}$/))] as const);
  fields.end();
  return Object.fromEntries(old);
}
