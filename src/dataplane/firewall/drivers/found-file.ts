/**
 * found.json records what this host was like before we changed it: the old values of sysctls, and which parts
 * of iptables' `filter` table were missing. The file is written before each change, so that `down` can
 * restore the host even after the agent was killed. It describes the running kernel, and is ignored after a
 * reboot.
 */

import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { StateFile, type StateFormat } from '../../../lib/files/state-file.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  boolean,
  canonicalJson,
  Fields,
  object,
  oneOf,
  type Parsed,
  type Parser,
  record,
  text,
} from '../../../lib/text/strict-json.ts';
import { SYSCTL_KEY } from '../../../linux/proc/sysctl.ts';
import type { FilterFound } from '../rules/iptables/iptables-filter.ts';

const FORMAT_VERSION = 1;

export interface Found {
  /** Old values of the sysctls that we have changed, by key. */
  readonly sysctls: Readonly<Record<string, string>>;
  /** For each address family in which we changed iptables' `filter` table, what the table was like before. */
  readonly filters: Readonly<Partial<Record<Family, FilterFound>>>;
}

const NOTHING_FOUND: Found = { sysctls: {}, filters: {} };

/** Reads found.json. Returns NOTHING_FOUND if it is missing or predates the last boot, which undid our changes. */
export async function readFound(path: string, bootId: string): Promise<Found> {
  const file = await new StateFile(path, FORMAT).readOfBoot(bootId);
  return file === null ? NOTHING_FOUND : { sysctls: file.sysctls, filters: file.filters };
}

export async function writeFound(path: string, bootId: string, found: Found): Promise<void> {
  await new StateFile(path, FORMAT).write({ formatVersion: FORMAT_VERSION, bootId, ...found });
}

export async function removeFound(path: string): Promise<void> {
  await new StateFile(path, FORMAT).write(null);
}

const filter: Parser<FilterFound> = record((fields) => ({
  dockerUserMissing: fields.get('dockerUserMissing', boolean),
  userJumpMissing: fields.get('userJumpMissing', boolean),
  forwardPolicyAccept: fields.get('forwardPolicyAccept', boolean),
}));

const filters: Parser<Found['filters']> = record((fields) => ({
  ...(fields.has('4') ? { 4: fields.get('4', filter) } : {}),
  ...(fields.has('6') ? { 6: fields.get('6', filter) } : {}),
}));

const foundFile = object({
  formatVersion: oneOf(FORMAT_VERSION),
  bootId: text(/^[0-9a-f-]{0,36}$/),
  sysctls,
  filters,
});

const FORMAT: StateFormat<Parsed<typeof foundFile>> = {
  schema: foundFile,
  bytesMax: 16 << 10,
  stringify: canonicalJson,
  parentMode: 0o755,
  damaged: (path, cause) =>
    TsflannelError.of(
      'damaged-firewall-file',
      EXIT.failed,
      `The saved firewall state in ${path} is corrupt: ${cause.message}.`,
      'Delete the file. The original forwarding policy and sysctls will then not be restored.',
      { cause },
    ),
};

function sysctls(value: unknown): Readonly<Record<string, string>> {
  const fields = new Fields(value);
  const keys = Object.keys(Object(value)).filter((key) => SYSCTL_KEY.test(key));
  const old = keys.map((key) => [key, fields.get(key, text(/^\d{1,5}$/))] as const);
  fields.end();
  return Object.fromEntries(old);
}
