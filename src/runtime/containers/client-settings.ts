/** What a container's inspection says about how it resolves names. Read on request, and never kept. Pure. */
import { type Ip, parseIp } from '../../lib/net/ip.ts';
import { array, Fields, integer, string } from '../../lib/text/strict-json.ts';
import { optionalField, section, word } from '../engine/engine-fields.ts';

export interface ClientSettings {
  /** The container's first process; 0 if it is stopped. */
  readonly pid: number;
  /** Where the host has the container's /etc/resolv.conf and /etc/hosts; empty if that is not known. */
  readonly resolvConfPath: string;
  readonly hostsPath: string;
  /** The values of `--dns`. */
  readonly dnsServers: readonly Ip[];
}

/** Parses /containers/ID/json. Throws DecodeError. */
export function parseClientSettings(value: unknown): ClientSettings {
  const fields = new Fields(value);
  const dnsServers = optionalField(section(fields, 'HostConfig'), 'Dns', array(word)) ?? [];
  return {
    pid: optionalField(section(fields, 'State'), 'Pid', integer(0)) ?? 0,
    resolvConfPath: optionalField(fields, 'ResolvConfPath', string) ?? '',
    hostsPath: optionalField(fields, 'HostsPath', string) ?? '',
    dnsServers: dnsServers.flatMap((server) => parseIp(server) ?? []),
  };
}
