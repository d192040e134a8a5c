/**
 * found.json records what this host was like before we changed it: the old values of sysctls, and which parts
 * of iptables' `filter` table were missing. The file is written before each change, so that `down` can
 * restore the host even after the agent was killed. It describes the running kernel, and is ignored after a
 * reboot.
 *
 * The fields and sysctls of a later release stay in the file, because that release could not find the old values
 * again. They have no other effect: only the sysctls of SYSCTL_KEY are ever restored.
 */

import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { StateFile, type StateFormat } from '../../../lib/files/state-file.ts';
import type { Family } from '../../../lib/net/ip.ts';
import {
  at,
  boolean,
  canonicalJson,
  fieldsOf,
  looseObject,
  oneOf,
  openObject,
  optional,
  type Parsed,
  type Parser,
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
  if (file === null) return NOTHING_FOUND;
  const known = Object.entries(file.sysctls).filter(([key]) => SYSCTL_KEY.test(key));
  return {
    sysctls: Object.fromEntries(known.map(([key, old]) => [key, String(old)])),
    filters: filters(file.filters),
  };
}

/** Replaces what `readFound` returns, and keeps the rest of the file. */
export async function writeFound(path: string, bootId: string, found: Found): Promise<void> {
  const file = new StateFile(path, FORMAT);
  const before = await file.readOfBoot(bootId);
  const unknown = Object.entries(before?.sysctls ?? {}).filter(([key]) => !SYSCTL_KEY.test(key));
  const sysctls = { ...Object.fromEntries(unknown), ...found.sysctls };
  await file.write({ ...before, formatVersion: FORMAT_VERSION, bootId, sysctls, filters: found.filters });
}

export async function removeFound(path: string): Promise<void> {
  await new StateFile(path, FORMAT).write(null);
}

const filter: Parser<FilterFound> = openObject({
  dockerUserMissing: boolean,
  userJumpMissing: boolean,
  forwardPolicyAccept: boolean,
});
const filters: Parser<Found['filters']> = openObject({ 4: optional(filter), 6: optional(filter) });

const foundFile = looseObject({
  formatVersion: oneOf(FORMAT_VERSION),
  bootId: text(/^[0-9a-f-]{0,36}$/),
  sysctls: oldValues,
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

/** Parses the old values of sysctls. Those of unknown sysctls may have any form. */
function oldValues(value: unknown): Readonly<Record<string, unknown>> {
  const entries = fieldsOf(value);
  for (const [key, old] of entries) if (SYSCTL_KEY.test(key)) at(key, text(/^\d{1,5}$/), old);
  return Object.fromEntries(entries);
}
