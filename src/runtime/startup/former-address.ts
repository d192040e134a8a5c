/** Finds Docker's settings that name the address which `--bip` takes from docker0. Pure. */
import type { SettingConflict } from '../../api/problems/docker-start.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { DEFAULT_DEVICE } from '../names.ts';
import { type DaemonSettings, type Setting, valuesOf } from './setting-values.ts';

const DEFAULT_DOCKER0_ADDRESS = '172.17.0.1';

/** `next` is docker0's address with `--bip`, and `addresses` are those that the host has now. */
export function formerAddressUses(
  settings: DaemonSettings,
  next: Ip,
  addresses: Interfaces['addresses'],
): readonly SettingConflict[] {
  function isFormer(address: string): boolean {
    const holders = addresses.filter(({ ip }) => ip === address);
    if (address === next || holders.some(({ iface }) => iface !== DEFAULT_DEVICE)) return false;
    return holders.length > 0 || address === DEFAULT_DOCKER0_ADDRESS;
  }

  function usesIn(found: readonly Setting[], stops: SettingConflict['stops']): readonly SettingConflict[] {
    return found.flatMap(({ key, file, value }) => {
      const [, address] = /(?:^|=|\/\/)([\d.]+)(?::|$)/.exec(value) ?? [];
      if (address === undefined || !isFormer(address)) return [];
      // The whole cluster reaches the new address, and a setting that is removed listens on all addresses.
      const replacement =
        stops === 'nothing' ? next : `127.0.0.1 (or ${next}, which the whole cluster reaches)`;
      return {
        key,
        file,
        stops,
        replacement,
        reason: `uses ${address}, but docker0's address is ${next} with --bip`,
      };
    });
  }

  const values = (...keys: readonly string[]): readonly Setting[] =>
    keys.flatMap((key) => valuesOf(settings, key));
  return [
    ...usesIn(values('hosts', 'metrics-addr'), 'docker'),
    ...usesIn([...values('ip'), ...awaitedLogServers(settings)], 'containers'),
    ...usesIn(values('dns', 'host-gateway-ip', 'host-gateway-ips'), 'nothing'),
  ];
}

/** The log servers to which Docker connects before it starts a container. */
function awaitedLogServers(settings: DaemonSettings): readonly Setting[] {
  const options = valuesOf(settings, 'log-opts');
  if (options.some(({ value }) => /^fluentd-async(-connect)?=true$/.test(value))) return [];
  return options.filter(({ value }) => /^(fluentd-address=|(syslog|gelf)-address=tcp)/.test(value));
}
