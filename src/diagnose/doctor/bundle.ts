/**
 * Writes the bundle of `doctor --bundle`: one file that describes a host to somebody who cannot log in there. It holds
 * the host record, the checks, the end of the log, and the output of system tools, as gzipped JSON that only root can
 * read. `redact` removes secrets from all of it, and is given this host's key files so that it recognises the keys.
 */
import { open, readdir, readFile } from 'node:fs/promises';
import { release } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { gzip } from 'node:zlib';
import { isSystemError, TsflannelError } from '../../lib/errors.ts';
import { writeFileAtomic } from '../../lib/files/atomic-file.ts';
import { exec } from '../../linux/firewall/exec.ts';
import type { CheckResult } from './checks.ts';
import type { HostRecord } from './host-record.ts';
import { redact } from './redact.ts';

const FORMAT = 1;
/** The size limit for the log and for each tool's output. */
const TEXT_BYTES_MAX = 256 << 10;
const COMMANDS: readonly (readonly string[])[] = [
  ['ip', '-details', 'link', 'show'],
  ['ip', 'address', 'show'],
  ['ip', '-4', 'route', 'show', 'table', 'all'],
  ['ip', '-6', 'route', 'show', 'table', 'all'],
  ['ip', '-4', 'rule', 'show'],
  ['ip', '-6', 'rule', 'show'],
  ['ip', 'neighbour', 'show'],
  ['nft', 'list', 'ruleset'],
  ['iptables-save'],
  ['ip6tables-save'],
  // In the container image, the default variant may not be the host's.
  ['iptables-legacy-save'],
  ['ip6tables-legacy-save'],
  ['journalctl', '--unit=tsflannel', '--lines=500', '--no-pager', '--output=short-iso'],
];
const KEY_FILES = /^identity\.json$|\.key$/;

export async function writeBundle(
  path: string,
  record: HostRecord,
  checks: readonly CheckResult[],
): Promise<void> {
  // The published bundle format calls the host record `facts`, and its `hostSettings` field `surroundings`.
  const { hostSettings, ...parts } = record;
  const outputs = [];
  for (const argv of COMMANDS) outputs.push({ command: argv.join(' '), text: await outputOf(argv) });
  const document = {
    format: FORMAT,
    madeAt: record.takenAt,
    versions: { tsflannel: record.version, node: process.version, kernel: release() },
    config: record.snapshot?.config ?? null,
    checks,
    facts: { ...parts, surroundings: hostSettings },
    log: await logTail(join(record.runDir, 'agent.log')),
    outputs,
  };
  const secrets = await readSecrets(record.dataDir);
  const text = redact(JSON.stringify(document, null, 1), secrets);
  await writeFileAtomic(path, await promisify(gzip)(text), { mode: 0o600 });
}

async function outputOf(argv: readonly string[]): Promise<string> {
  try {
    const { code, stdout, stderr } = await exec(argv);
    return bounded(code === 0 ? stdout : `exit code ${code}\n${stderr}${stdout}`);
  } catch (error) {
    if (error instanceof TsflannelError) return error.refusal.text;
    throw error;
  }
}

function bounded(text: string): string {
  return text.length <= TEXT_BYTES_MAX ? text : `${text.slice(0, TEXT_BYTES_MAX)}\n(truncated)`;
}

/** The end of the agent's log file; null if the agent logs elsewhere, such as to the journal. */
async function logTail(path: string): Promise<string | null> {
  try {
    await using file = await open(path, 'r');
    const { size } = await file.stat();
    const from = Math.max(0, size - TEXT_BYTES_MAX);
    const { buffer, bytesRead } = await file.read(Buffer.alloc(size - from), 0, size - from, from);
    const text = buffer.subarray(0, bytesRead).toString('utf8');
    // Drop the first line if it is cut: it may have lost the word by which `redact` recognises a secret.
    return from === 0 ? text : text.slice(text.indexOf('\n') + 1);
  } catch (error) {
    if (isSystemError(error, 'ENOENT')) return null;
    throw error;
  }
}

async function readSecrets(dataDir: string): Promise<readonly string[]> {
  const names = await readdir(dataDir).catch(() => []);
  const files = names.filter((name) => KEY_FILES.test(name));
  return await Promise.all(files.map((name) => readFile(join(dataDir, name), 'utf8')));
}
