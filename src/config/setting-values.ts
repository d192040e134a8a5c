/** Finds a setting of the network configuration by the key that a user has typed, and reads its value. Pure. */
import { EXIT, TsflannelError } from '../lib/errors.ts';
import type { NetworkConfig } from './network-config.ts';
import { DEFAULT_NETWORK_POOL } from './network-pool.ts';
import { SETTINGS } from './setting-levels.ts';

/** The settings that a configuration leaves out while they have their default. */
const OMITTED_DEFAULTS: Readonly<Partial<Record<keyof NetworkConfig, unknown>>> = {
  AllowedSources: [],
  AllowUnencrypted: false,
  CrossProjectNames: true,
  Encryption: 'none',
  FastPath: false,
  Names: true,
  NetworkPool: DEFAULT_NETWORK_POOL,
};

/**
 * The setting that a typed key names; undefined if there is none. Letter case, hyphens and underscores are
 * ignored.
 */
export function findSetting(key: string): string | undefined {
  const wanted = key.replace(/[-_]/g, '').toLowerCase();
  return SETTINGS.find((setting) => setting.toLowerCase() === wanted);
}

/** The setting that a typed key names. Throws TsflannelError (exit 2) for an unknown key. */
export function requireSetting(key: string): string {
  const setting = findSetting(key);
  if (setting !== undefined) return setting;
  const similar = SETTINGS.filter((each) => each.toLowerCase().includes(key.toLowerCase()));
  throw TsflannelError.of(
    'usage',
    EXIT.usage,
    `The configuration has no key ${JSON.stringify(key.slice(0, 64))}.`,
    `Use one of ${(similar.length > 0 ? similar : SETTINGS).join(', ')}.`,
  );
}

/**
 * The value of a setting, or its default. Null for a setting that does not apply, such as `IPv6Network`
 * without IPv6.
 */
export function settingValue(config: object, setting: string): unknown {
  let value: unknown = { ...OMITTED_DEFAULTS, ...config };
  for (const key of setting.split('.')) value = Object(value)[key];
  return value ?? null;
}
