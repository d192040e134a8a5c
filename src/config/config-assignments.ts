/** Applies the `KEY=VALUE` arguments of `config set` to a network configuration. Pure. */

import { EXIT, orThrow, TsflannelError } from '../lib/errors.ts';
import { type NetworkConfig, networkConfigFromJson } from './network-config.ts';
import { SETTINGS } from './setting-levels.ts';
import { findSetting } from './setting-values.ts';
import { listItems } from './user-input.ts';

export interface Assignment {
  /** The key, or a section and its key: `Backend.VNI`. */
  readonly path: readonly [string] | readonly [string, string];
  /** The new value; undefined restores the default. */
  readonly value: unknown;
}

type Json = Readonly<Record<string, unknown>>;

/** The bounds of each family's subnets, and the keys from which their defaults are derived. */
const RANGES = ['', 'IPv6'].map((family) => ({
  bounds: [`${family}SubnetMin`, `${family}SubnetMax`],
  sources: [`${family}Network`, `${family}SubnetLen`],
}));

/** Parses `KEY=VALUE`; undefined for any other text. Keys ignore letter case, hyphens and underscores. */
export function parseAssignment(word: string): Assignment | undefined {
  const [, key, text = ''] = /^([a-z][\w-]{0,63}(?:\.[a-z][\w-]{0,63})?)=(.*)$/is.exec(word) ?? [];
  if (key === undefined) return undefined;
  const setting = findSetting(key) ?? key;
  const [first = '', second] = setting.split('.');
  return { path: second === undefined ? [first] : [first, second], value: parseValue(first, text) };
}

/**
 * Parses the value of an assignment: as JSON if possible, else as text. `AllowedSources` also takes a list with
 * commas.
 */
function parseValue(key: string, text: string): unknown {
  if (text === '') return undefined;
  try {
    return JSON.parse(/^(true|false)$/i.test(text) ? text.toLowerCase() : text);
  } catch {
    return isSameKey(key, 'AllowedSources') ? listItems(text) : text;
  }
}

/**
 * Returns the configuration with the assignments applied. Throws TsflannelError (exit 2) if the result is
 * invalid, or if an assignment would have no effect.
 */
export function applyAssignments(current: object, assignments: readonly Assignment[]): NetworkConfig {
  let json = withoutStaleBounds({ ...current }, assignments);
  for (const { path, value } of assignments) {
    const [first, second] = path;
    json = withKey(
      json,
      first,
      second === undefined ? value : withKey(sectionOf(json, first), second, value),
    );
  }
  const { MTU: mtu, ...backend } = sectionOf(json, 'Backend');
  // For flannel's wireguard backend, `Backend` holds WireGuard's options and no VXLAN options. So move the
  // current WireGuard options there; the VXLAN options are restored below.
  const isWireguard = isSameKey(String(backend['Type']), 'wireguard');
  if (isWireguard)
    json = withKey(json, 'Backend', {
      ...sectionOf(json, 'WireGuard'),
      ...backend,
      ...(mtu ? { MTU: mtu } : {}),
    });
  const result = orThrow(networkConfigFromJson(json));
  for (const { path, value } of assignments) {
    // Only an ignored key that was assigned now is an error. Others are leftovers, such as the previous
    // backend's options.
    const warning = result.warnings.find(({ ignoredKey = '' }) =>
      path.some((key) => isSameKey(key, ignoredKey)),
    );
    if (warning !== undefined) throw noEffect(inSection(path, result.config) ?? warning.text);
    if (value !== undefined && /^ipv6/i.test(path[0]) && !result.config.EnableIPv6)
      throw noEffect(`${path[0]} has no effect without EnableIPv6=true.`);
  }
  const { VNI = 1, Port = 0, MTU = 0 } = sectionOf({ ...current }, 'Backend');
  const kept =
    isWireguard && networkConfigFromJson({ ...result.config, Backend: { Type: 'host-gw', VNI, Port, MTU } });
  return kept !== false && kept.ok ? kept.config : result.config;
}

/** The message for a key that was given without its section, such as `MTU`. */
function inSection([key, second]: Assignment['path'], config: NetworkConfig): string | undefined {
  const all = SETTINGS.filter((one) => second === undefined && isSameKey(one.split('.')[1] ?? '', key));
  const meant = all.length > 1 && config.WireGuard === undefined ? all.slice(0, 1) : all;
  return meant.length === 0 ? undefined : `There is no key "${key}": did you mean ${meant.join(' or ')}?`;
}

/**
 * Drops SubnetMin and SubnetMax if they have their default values and the network or subnet length is being
 * changed, so that the defaults are computed again.
 */
function withoutStaleBounds(current: Json, assignments: readonly Assignment[]): Json {
  const stale = RANGES.filter(({ sources }) =>
    assignments.some(({ path }) => sources.some((key) => isSameKey(key, path[0]))),
  ).flatMap(({ bounds }) => bounds);
  return stale.reduce((json, key) => {
    const without = withKey(json, key, undefined);
    const parsed = networkConfigFromJson(without);
    const defaults: Json = parsed.ok ? { ...parsed.config } : {};
    return defaults[key] === json[key] ? without : json;
  }, current);
}

function withKey(json: Json, key: string, value: unknown): Json {
  const others = Object.entries(json).filter(([other]) => !isSameKey(other, key));
  return Object.fromEntries(value === undefined ? others : [...others, [key, value]]);
}

function sectionOf(json: Json, key: string): Json {
  const [, section] = Object.entries(json).find(([other]) => isSameKey(other, key)) ?? [];
  return typeof section === 'object' ? { ...section } : {};
}

function isSameKey(a: string, b: string): boolean {
  return a.toLowerCase() === b.toLowerCase();
}

function noEffect(text: string): TsflannelError {
  const fix = 'Nothing was changed. "tsflannel config get" shows the current keys.';
  return TsflannelError.of('invalid-config', EXIT.usage, text, fix);
}
