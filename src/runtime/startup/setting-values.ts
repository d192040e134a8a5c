/** Looks up a setting of dockerd, which may be in daemon.json or on the command line. Pure. */
import type { SettingConflict } from '../../api/problems/docker-start.ts';
import type { EngineInfo } from '../engine/engine.ts';
import { optionValues } from './daemon-arguments.ts';

export interface DaemonSettings {
  /** The arguments of dockerd. */
  readonly words: readonly string[];
  /** The path of daemon.json. */
  readonly file: string;
  /** The content of daemon.json; null if it is not valid JSON. */
  readonly keys: ReadonlyMap<string, unknown> | null;
  /** Docker's major version; null if it is not known, which counts as the newest. */
  readonly major: number | null;
}

export interface Setting extends Pick<SettingConflict, 'key' | 'file'> {
  readonly value: string;
}

/** The spellings on the command line, where they are not just `--KEY`. */
const OPTION_NAMES: Readonly<Record<string, readonly string[]>> = {
  bridge: ['--bridge', '-b'],
  hosts: ['--host', '-H'],
  'log-opts': ['--log-opt'],
};

/** The values of a setting in daemon.json, and then on the command line. */
export function valuesOf({ words, file, keys }: DaemonSettings, key: string): readonly Setting[] {
  const names = OPTION_NAMES[key] ?? [`--${key}`];
  return [
    ...asOptionValues(keys?.get(key)).map((value) => ({ key, file, value })),
    ...names.flatMap((name) => optionValues(words, name).map((value) => ({ key: name, file: null, value }))),
  ];
}

export function isOff(settings: DaemonSettings, key: string): boolean {
  return /^(0|f|false)$/i.test(valuesOf(settings, key).at(-1)?.value ?? '');
}

/** Whether a switch is on. On the command line it needs no value. */
export function isOn(settings: DaemonSettings, key: string): boolean {
  return (
    settings.words.includes(`--${key}`) || /^(1|t|true)$/i.test(valuesOf(settings, key).at(-1)?.value ?? '')
  );
}

/** Whether Docker uses its nftables backend after its next start. Without a setting, the `current` backend is its default. */
export function usesNftables(
  settings: DaemonSettings,
  current: EngineInfo['firewallBackend'] | undefined,
): boolean {
  return (valuesOf(settings, 'firewall-backend').at(-1)?.value || current) === 'nftables';
}

/** A JSON value as the command line has it: one text for each item of a list, and `NAME=VALUE` for each field of an object. */
function asOptionValues(value: unknown): readonly string[] {
  if (value === undefined || value === null) return [];
  if (Array.isArray(value)) return value.filter((item) => typeof item === 'string');
  if (typeof value !== 'object') return [String(value)];
  return Object.entries(value).flatMap(([name, field]) =>
    typeof field === 'string' ? `${name}=${field}` : [],
  );
}
