/**
 * The feature level that each setting of the network configuration needs. An agent halts when the log holds a
 * configuration with an unknown key. So a new setting needs a new level, and is omitted from the configuration while it
 * has its default value. Pure.
 */
import type { WireguardConfig } from './encryption.ts';
import { type BackendConfig, flatSettings, type NetworkConfig } from './network-config.ts';

type KeysOfAny<T> = T extends unknown ? keyof T & string : never;
type Setting =
  keyof NetworkConfig | `Backend.${KeysOfAny<BackendConfig>}` | `WireGuard.${keyof WireguardConfig}`;

// biome-ignore format: the settings are grouped by level
export const SETTING_LEVELS: Readonly<Record<Setting, number>> = {
  EnableIPv4: 5, EnableIPv6: 5, EnableNFTables: 5,
  Network: 5, SubnetLen: 5, SubnetMin: 5, SubnetMax: 5,
  IPv6Network: 5, IPv6SubnetLen: 5, IPv6SubnetMin: 5, IPv6SubnetMax: 5,
  Backend: 5, 'Backend.Type': 5, 'Backend.Fallback': 5, 'Backend.VNI': 5, 'Backend.Port': 5, 'Backend.MTU': 5,
  'Backend.GBP': 5, 'Backend.Learning': 5, 'Backend.DirectRouting': 5,

  Encryption: 6, Names: 6, WireGuard: 6, 'WireGuard.ListenPort': 6, 'WireGuard.Mode': 6, 'WireGuard.MTU': 6,
  'WireGuard.PersistentKeepaliveInterval': 6, 'WireGuard.PSK': 6,

  AllowedSources: 7, AllowUnencrypted: 7, CrossProjectNames: 7, FastPath: 7, NetworkPool: 7,
};

/** All settings, such as `FastPath` and `Backend.MTU`. */
export const SETTINGS: readonly string[] = Object.keys(SETTING_LEVELS);

/** The lowest feature level at which all hosts understand a configuration. */
export function levelFor(config: NetworkConfig): number {
  const settings = flatSettings(config);
  const used = Object.entries(SETTING_LEVELS).filter(([key]) => key in config || settings.has(key));
  return Math.max(...used.map(([, level]) => level));
}
