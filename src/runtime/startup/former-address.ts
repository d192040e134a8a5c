/** Finds Docker's settings that name the address which `--bip` takes from docker0. Pure. */
import type { SettingConflict } from '../../api/problems/docker-start.ts';
import type { Interfaces } from '../../lib/net/bridges.ts';
import { type Ip, ipFamily } from '../../lib/net/ip.ts';
import { DEFAULT_DEVICE } from '../names.ts';
import { type DaemonSettings, type Setting, valuesOf } from './setting-values.ts';

const DEFAULT_DOCKER0_ADDRESS = '172.17.0.1';

/** The addresses that docker0 loses, or has lost, when it gets `next`. Leaves out any that another interface has too. */
export function formerAddresses(next: Ip, addresses: Interfaces['addresses']): readonly string[] {
  const ofFamily = addresses.filter(({ ip, scope }) => scope !== 'link' && ipFamily(ip) === ipFamily(next));
  const former = new Set<string>(
    ofFamily.filter(({ iface }) => iface === DEFAULT_DEVICE).map(({ ip }) => ip),
  );
  if (ipFamily(next) === 4) former.add(DEFAULT_DOCKER0_ADDRESS);

  former.delete(next);
  for (const { iface, ip } of ofFamily) if (iface !== DEFAULT_DEVICE) former.delete(ip);
  return [...former];
}

/**
 * The settings of dockerd that name a former address of docker0. `next` is docker0's address with `--bip`, and
 * `addresses` are those that the host has now.
 */
export function formerAddressUses(
  settings: DaemonSettings,
  next: Ip,
  addresses: Interfaces['addresses'],
): readonly SettingConflict[] {
  const former = formerAddresses(next, addresses);

  function usesIn(found: readonly Setting[], stops: SettingConflict['stops']): readonly SettingConflict[] {
    return found.flatMap(({ key, file, value }) => {
      const [, address] = /(?:^|=|\/\/)([\d.]+)(?::|$)/.exec(value) ?? [];
      if (address === undefined || !former.includes(address)) return [];
      // Suggest loopback for a listener: the whole cluster reaches the new address, and removing the setting would
      // listen everywhere.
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
