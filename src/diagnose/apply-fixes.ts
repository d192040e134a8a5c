/**
 * Carries out planned fixes one after the other, and says of each what it did, or why it did nothing. It never
 * overwrites an existing file and never restarts another program. Before it changes a kernel setting it records the old
 * value, as the agent does, so that `down` can restore it.
 */
import { chmod, chown, readFile, stat } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { writeFileAtomic } from '../config/atomic-file.ts';
import { call } from '../control/client.ts';
import { containerMtu } from '../dataplane/backend.ts';
import { writeSubnetFile } from '../docker/subnet-file.ts';
import { TsflannelError } from '../errors.ts';
import { readFound, writeFound } from '../firewall/found-file.ts';
import { BOOT_ID, procSysctls, settingChanges } from '../firewall/sysctl.ts';
import type { DropIn, Fix, PlannedFix } from './fixes.ts';
import type { HostRecord } from './host-record.ts';

export interface FixTools {
  readonly timeoutMs: number;
  /** The directory in which files for other programs are written; `/` except in tests. */
  readonly root: string;
  /** The file with the values that kernel settings had before tsflannel changed them. */
  readonly foundFile: string;
}

/** What was done for each check, by its code. */
export type Done = ReadonlyMap<string, readonly string[]>;

/** Applies each fix once, however many checks it is planned for. */
export async function applyFixes(
  record: HostRecord,
  planned: readonly PlannedFix[],
  tools: FixTools,
): Promise<Done> {
  const sentences = new Map<string, string>();
  const done = new Map<string, string[]>();
  for (const { code, fix } of planned) {
    const key = JSON.stringify(fix);
    const sentence = sentences.get(key) ?? (await attempt(record, fix, tools));
    sentences.set(key, sentence);
    done.set(code, [...(done.get(code) ?? []), sentence]);
  }
  return done;
}

async function attempt(record: HostRecord, fix: Fix, tools: FixTools): Promise<string> {
  try {
    return await apply(record, fix, tools);
  } catch (error) {
    if (error instanceof TsflannelError) return `Not done: ${error.refusal.text}`;
    if (error instanceof Error && 'code' in error) return `Not done: ${error.message}.`;
    throw error;
  }
}

async function apply(record: HostRecord, fix: Fix, tools: FixTools): Promise<string> {
  switch (fix.kind) {
    case 'resync':
      await call(record.runDir, 'resync', {}, { timeoutMs: tools.timeoutMs });
      return 'Had the agent check everything and repair it.';
    case 'private-directory':
      await chown(record.dataDir, 0, 0);
      await chmod(record.dataDir, 0o700);
      return `Made ${record.dataDir} accessible to root only.`;
    case 'drop-in':
      return await installDropIn(fix, tools.root);
    case 'subnet-file':
      return await writeSubnetAnew(record);
    case 'reverse-path':
      return await loosenReversePath(record, tools.foundFile);
  }
}

async function installDropIn({ from, to, activate }: DropIn, root: string): Promise<string> {
  const path = join(root, to);
  const exists = await stat(path).then(
    () => true,
    () => false,
  );
  if (exists) return `Not done: ${to} exists already and is never overwritten.`;
  const shipped = join(
    dirname(createRequire(import.meta.url).resolve('tsflannel/package.json')),
    'deploy/host',
  );
  await writeFileAtomic(path, await readFile(join(shipped, from)), { mode: 0o644, parentMode: 0o755 });
  return `Wrote ${to}; it takes effect with "${activate}".`;
}

async function writeSubnetAnew({
  snapshot,
  subnetFile,
  options,
  interface: chosen,
}: HostRecord): Promise<string> {
  if (snapshot === null || snapshot.own === null) return 'Not done: this host has no subnet yet.';
  const { config, own } = snapshot;
  const { path } = subnetFile;
  const linkMtu = 'unknown' in chosen ? own.attributes.linkMtu : chosen.value.host.mtu;
  const mtu = containerMtu(config, linkMtu);
  const { subnet, ipv6Subnet } = own;
  await writeSubnetFile(path, { config, subnet, ipv6Subnet, mtu, ipMasq: options.ipMasq });
  return `Wrote ${path} from the lease that is stored on this host.`;
}

async function loosenReversePath(
  { interface: chosen, kernel, snapshot }: HostRecord,
  foundFile: string,
): Promise<string> {
  if ('unknown' in chosen) return `Not done: ${chosen.unknown}.`;
  const tunnels =
    'unknown' in kernel
      ? []
      : kernel.value.state.links.filter(({ alias }) => alias?.startsWith('tsflannel:') === true);
  const uplinks = [chosen.value.host.iface, ...tunnels.map(({ name }) => name)];
  const families = snapshot?.config.EnableIPv4 === true ? ([4] as const) : [];
  const changes = await settingChanges(procSysctls, { families, uplinks, devices: [], marks: false });
  const bootId = (await procSysctls.read(BOOT_ID)) ?? '';
  const found = await readFound(foundFile, bootId);
  const before = Object.fromEntries(changes.map(({ key, from }) => [key, from]));
  await writeFound(foundFile, bootId, { ...found, sysctls: { ...before, ...found.sysctls } });
  for (const { key, to } of changes) await procSysctls.write(key, to);
  return changes.length === 0
    ? 'Not done: the reverse path filter is loose by now.'
    : `Set ${changes.map(({ key, to }) => `${key} to ${to}`).join(', ')}.`;
}
