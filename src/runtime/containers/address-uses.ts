/** Finds the settings of a container that name an address of its host. Pure. */
import { array, Fields, string, stringMap } from '../../lib/text/strict-json.ts';
import type { EngineNetwork } from '../engine/engine.ts';
import { optionalField, plainObject, section, word } from '../engine/engine-fields.ts';

interface Setting {
  /** The setting as the user wrote it. A variable or label has only its name here, because its value may be a secret. */
  readonly shown: string;
  readonly value: string;
}

type Network = Pick<EngineNetwork, 'name' | 'options'>;

/** The network option with the default address for published ports. */
const DEFAULT_BINDING = 'com.docker.network.bridge.host_binding_ipv4';

/** The settings in /containers/ID/json that name one of the addresses, such as `--dns 172.17.0.1`. Throws DecodeError. */
export function addressUses(
  inspection: unknown,
  addresses: readonly string[],
  networks: readonly Network[],
): readonly string[] {
  const container = new Fields(inspection);
  const hostConfig = section(container, 'HostConfig');
  const joined = optionalField(section(container, 'NetworkSettings'), 'Networks', plainObject) ?? {};
  const ownNetworks = networks.filter(({ name }) => Object.hasOwn(joined, name));

  const settings = [
    ...publishedPorts(hostConfig, ownNetworks),
    ...runtimeOptions(hostConfig),
    ...applicationSettings(section(container, 'Config')),
  ];
  const patterns = addresses.map(addressPattern);
  const uses = settings.filter(({ value }) => patterns.some((pattern) => pattern.test(value)));
  return [...new Set(uses.map(({ shown }) => word(shown)))];
}

function publishedPorts(hostConfig: Fields, networks: readonly Network[]): readonly Setting[] {
  const defaults = networks.map(({ name, options }) => ({
    shown: `host_binding_ipv4 of the network ${name}`,
    value: options[DEFAULT_BINDING] ?? '',
  }));

  const ports = Object.entries(optionalField(hostConfig, 'PortBindings', plainObject) ?? {});
  return ports.flatMap(([port, bindings]) =>
    array((each) => new Fields(each))(bindings ?? []).flatMap((binding) => {
      const address = optionalField(binding, 'HostIp', string) ?? '';
      if (address === '') return defaults;
      const host = address.includes(':') ? `[${address}]` : address;
      const hostPort = optionalField(binding, 'HostPort', string) ?? '';
      return { shown: `-p ${host}:${hostPort}:${port.replace('/tcp', '')}`, value: address };
    }),
  );
}

function runtimeOptions(hostConfig: Fields): readonly Setting[] {
  return [
    ...strings(hostConfig, 'ExtraHosts').map((value) => ({ shown: `--add-host ${value}`, value })),
    ...strings(hostConfig, 'Dns').map((value) => ({ shown: `--dns ${value}`, value })),
    ...keyedSettings(section(hostConfig, 'LogConfig'), 'Config', '--log-opt'),
  ];
}

function applicationSettings(config: Fields): readonly Setting[] {
  const command = [...strings(config, 'Entrypoint'), ...strings(config, 'Cmd')];
  return [
    ...strings(config, 'Env').map((value) => ({ shown: `--env ${value.split('=', 1)[0]}`, value })),
    ...keyedSettings(config, 'Labels', '--label'),
    { shown: 'its command', value: command.join(' ') },
    { shown: 'its health check', value: strings(section(config, 'Healthcheck'), 'Test').join(' ') },
  ];
}

function strings(fields: Fields, key: string): readonly string[] {
  return optionalField(fields, key, array(string)) ?? [];
}

function keyedSettings(fields: Fields, key: string, option: string): readonly Setting[] {
  const entries = Object.entries(optionalField(fields, key, stringMap) ?? {});
  return entries.map(([name, value]) => ({ shown: `${option} ${name}`, value }));
}

/** A pattern for a whole address within a text: 172.17.0.1 matches in a URL, but not in 172.17.0.10. */
function addressPattern(address: string): RegExp {
  return address.includes(':')
    ? new RegExp(`(?<![\\da-f])${address}(?![\\da-f:])`, 'i')
    : new RegExp(`(?<!\\d)${address.replaceAll('.', '\\.')}(?!\\d)`);
}
