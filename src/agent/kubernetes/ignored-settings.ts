/** Finds settings outside net-conf.json that flanneld follows and the agent does not. Pure. */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import type { NetworkConfig } from '../../config/network-config.ts';
import { cidrContains, parseCidr } from '../../lib/net/cidr.ts';
import { parseIp } from '../../lib/net/ip.ts';
import type { System } from '../../linux/system.ts';
import { annotatedPort, isAnnotatedByFlannel } from './annotations.ts';
import type { KubeNode } from './node-object.ts';

const NEVER_PROXIED = ['localhost', '127.0.0.0/8', '::1'];

/**
 * Reports flannel Nodes with another WireGuard port. flanneld sends to the port that each Node announces, but the agent
 * to the port of its own configuration.
 */
export function wireguardPortProblems(
  nodes: Iterable<KubeNode>,
  { WireGuard, EnableIPv4 }: NetworkConfig,
): readonly Problem[] {
  if (WireGuard === undefined) return [];
  const port = WireGuard.ListenPort;
  const others = [...nodes].flatMap(({ name, annotations }) => {
    if (!isAnnotatedByFlannel(annotations)) return [];
    const announced = annotatedPort(annotations, EnableIPv4 ? 4 : 6) ?? port;
    return announced === port ? [] : [`${name} (${announced})`];
  });
  return others.length === 0 ? [] : [problem('wireguard-port-ignored', { others: others.sort(), port })];
}

/** The name of the variable by which flanneld would reach this server through a proxy; null if there is none. */
export function proxyVariable(environment: System['environment'], server: string): string | null {
  const url = new URL(server);
  const name = url.protocol === 'https:' ? 'HTTPS_PROXY' : 'HTTP_PROXY';
  const variable = [name, name.toLowerCase()].find((each) => environment[each]);
  if (variable === undefined) return null;
  const exceptions = (environment['NO_PROXY'] || environment['no_proxy'] || '').toLowerCase().split(',');
  return [...NEVER_PROXIED, ...exceptions].some((entry) => isExcepted(url, entry.trim())) ? null : variable;
}

/** Whether an entry of NO_PROXY matches a URL. An entry is a range, a host with or without its port, a domain, or `*`. */
function isExcepted({ host, hostname }: URL, entry: string): boolean {
  const bare = hostname.replace(/^\[|\]$/g, '');
  const ip = parseIp(bare);
  const range = parseCidr(entry);
  if (ip !== undefined && range !== undefined) return cidrContains(range, ip);
  const domain = entry.replace(/^\*?\./, '');
  return ['*', host, bare].includes(entry) || bare.endsWith(`.${domain}`);
}
