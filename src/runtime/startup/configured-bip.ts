/**
 * Finds the `--bip` that Docker gets at its next start, from its unit, the unit's environment files and daemon.json. It
 * reads only files, so it also works for a Docker that fails to start.
 */
import { type Cidr, parseCidr } from '../../lib/net/cidr.ts';
import type { DockerUnit } from './docker-unit.ts';
import { discardedSetting, execStart, OPTIONS_WORD } from './drop-in.ts';

export interface ConfiguredBip {
  /** The subnet that docker0 gets. */
  readonly subnet: Cidr;
  /** The file that sets the option. */
  readonly file: string;
}

/** A variable in an ExecStart line, for systemd or for a shell that the line starts. */
const VARIABLE = /\$+\{?(\w+)\}?/g;
const OPTION = /--bip[= ]+["']?([\d./]+)/;
const KEY = /"bip"\s*:\s*"([\d./]+)"/;

/** The `--bip` from Docker's unit, or else from daemon.json; null if none is set, or the files cannot be read. */
export async function readConfiguredBip(unit: DockerUnit): Promise<ConfiguredBip | null> {
  const ofUnit = await bipOfUnit(unit).catch(() => null);
  return ofUnit ?? (await readDaemonJsonBip(unit));
}

/** The `bip` of daemon.json; null if it sets none, or cannot be read. */
export async function readDaemonJsonBip(unit: DockerUnit): Promise<ConfiguredBip | null> {
  const daemonJson = await unit.readDaemonJson().catch(() => undefined);
  return bipIn(daemonJson ?? '', KEY, unit.daemonJsonPath);
}

async function bipOfUnit(unit: DockerUnit): Promise<ConfiguredBip | null> {
  const files = await unit.files();
  const line = execStart(files.map(({ text }) => text));
  const source = files.findLast(({ text }) => execStart([text]) !== undefined);
  if (line === undefined || source === undefined) return null;
  const later = files.slice(files.indexOf(source) + 1);
  const hasOptions = later.every(({ text }) => discardedSetting(text) === undefined);
  // The drop-in's variable still holds the options of Docker's last start, so substitute the `--bip` of the current
  // lease.
  const command = line.replace(OPTIONS_WORD, () => (hasOptions ? '--bip=$FLANNEL_SUBNET' : ''));
  const variables = await unit.variables();
  // A variable such as DOCKER_OPTS may hold the whole option, and then its file is the one to edit.
  for (const [, name = ''] of command.matchAll(VARIABLE)) {
    const variable = variables.get(name);
    const found = variable && bipIn(variable.value, OPTION, variable.file);
    if (found) return found;
  }
  const expanded = command.replace(VARIABLE, (_, name: string) => variables.get(name)?.value ?? '');
  return bipIn(expanded, OPTION, source.path);
}

function bipIn(text: string, pattern: RegExp, file: string): ConfiguredBip | null {
  const subnet = parseCidr(pattern.exec(text)?.[1] ?? '');
  return subnet === undefined ? null : { subnet, file };
}
