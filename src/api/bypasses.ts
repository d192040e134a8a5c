/**
 * How the commands describe what gets past a network's restrictions, and names that resolve to the wrong
 * container. Pure.
 */
import { DOMAIN } from '../config/domain.ts';
import { type Bypass, FINDINGS_MAX, type NameClash, type NetworkHost } from './networks.ts';
import { defaultNetworkLine } from './problems/network-advice.ts';

export type ClashOnNetwork = NameClash & { readonly network: string };

export const CONFINE_ADVICE: string = `With Docker, --egress-projects confines a project's own bridge, unless that has a custom name. Otherwise take them off that network, or replace it with one from "tsflannel network create NAME --egress internet". For a project's own network, add ${defaultNetworkLine('NAME')} to compose.yaml.`;

export function bypassText({ kind, network }: Bypass): string {
  switch (kind) {
    case 'lan':
      return `reaches the LAN through ${network}`;
    case 'host':
      return `reaches its host through ${network}`;
    case 'network':
      return `accepts everybody on ${network}`;
    case 'published-port':
      return 'accepts everybody on its published ports';
  }
}

export function isWayOut({ kind }: Bypass): boolean {
  return kind === 'lan' || kind === 'host';
}

/**
 * The hosts that may have containers on the network, and whose bypasses or name clashes are unreported or truncated.
 */
export function uncheckedHosts(hosts: readonly NetworkHost[]): readonly string[] {
  const isWhole = (findings?: readonly object[]): boolean =>
    findings !== undefined && findings.length < FINDINGS_MAX;
  return hosts
    .filter(
      ({ containers, bypasses, nameClashes }) =>
        containers?.length !== 0 && !(isWhole(bypasses) && isWhole(nameClashes)),
    )
    .map(({ node }) => node.name);
}

export function clashText(clash: ClashOnNetwork): string {
  const { name, network, client, server, intended, intendedNetwork } = clash;
  return `For ${client.container}, the name ${name} may lead to ${server.container} on network ${network} instead of ${intended.container} on ${intendedNetwork}`;
}

export function clashAdvice({ name, network, intended, intendedNetwork }: ClashOnNetwork): string {
  const [project] = intended.identity.split('/');
  const onSameNetwork = project ? `${name}.${project}.project.${DOMAIN}` : intended.container;
  const exact = intendedNetwork === network ? onSameNetwork : `${name}.${intendedNetwork}`;
  return exactNameAdvice(exact);
}

export function exactNameAdvice(name: string): string {
  return `Use ${name}, or give the services different names.`;
}
