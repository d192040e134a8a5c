/** Reads the settings that dockerd gets at its next start. It asks no running Docker, so it works for one that fails to start. */
import { basename } from 'node:path';
import { runTool } from '../../linux/tools.ts';
import { optionValues } from './daemon-arguments.ts';
import type { DockerUnit } from './docker-unit.ts';
import { argumentsOf } from './exec-line.ts';
import { findProgram } from './installed-drop-in.ts';
import { type DockerOptions, formatArgs } from './options.ts';
import { dependsOnVersion } from './setting-conflicts.ts';
import type { DaemonSettings } from './setting-values.ts';

const VERSION_TIMEOUT_MS = 5_000;

/**
 * Reads dockerd's arguments and its daemon.json. `command` is an ExecStart of Docker's unit, and `added` are the
 * options that the drop-in appends to it.
 */
export async function readDaemonSettings(
  unit: DockerUnit,
  command: string,
  added: DockerOptions | null,
): Promise<DaemonSettings> {
  const variables = await unit.variables();
  const line = added === null ? command : `${command} ${formatArgs({ ...added, ipMasq: null })}`;
  const [program = '', ...words] = argumentsOf(line, (name) => variables.get(name)?.value ?? '');
  const configFile = optionValues(words, '--config-file').at(-1);
  const text =
    configFile === undefined ? await unit.readDaemonJson() : (await unit.readFile(configFile))?.text;
  const settings = {
    words,
    file: configFile ?? unit.daemonJsonPath,
    keys: parseKeys(text ?? ''),
    major: null,
  };
  if (!dependsOnVersion(settings)) return settings;
  return { ...settings, major: await readMajorVersion(unit, program) };
}

export function parseKeys(text: string): DaemonSettings['keys'] {
  if (text.trim() === '') return new Map();
  try {
    const document: unknown = JSON.parse(text);
    return typeof document === 'object' ? new Map(Object.entries(document ?? {})) : null;
  } catch {
    return null;
  }
}

/**
 * Docker's major version from `dockerd --version`; null if unknown. Runs only dockerd itself, because a wrapper script
 * may do anything.
 */
async function readMajorVersion({ root, sources }: DockerUnit, program: string): Promise<number | null> {
  const file = await findProgram(root, basename(program) === 'dockerd' ? program : 'dockerd');
  if (file === null) return null;
  sources.add(file);
  const output = await runTool(file, ['--version'], { timeoutMs: VERSION_TIMEOUT_MS }).catch(() => '');
  const [, major] = /version (\d+)\./.exec(output) ?? [];
  return major === undefined ? null : Number(major);
}
