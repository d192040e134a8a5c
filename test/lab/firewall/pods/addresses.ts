/** Who sends packets through the node in the comparison, in each address family. */
import type { Family } from '../../../../src/lib/net/ip.ts';

export interface Addresses {
  readonly network: string;
  readonly subnet: string;
  readonly lan: string;
  readonly localPods: readonly string[];
  /** The pods of other nodes, by their path. The set `quarantine` has the first. */
  readonly directPod: string;
  readonly tunnelledPod: string;
  /** Another node and a non-member, both in the LAN. */
  readonly member: string;
  readonly neighbour: string;
  /** Two hosts in the internet. The set `banned` has the second. */
  readonly client: string;
  readonly bannedClient: string;
}

export const ADDRESSES: Readonly<Record<Family, Addresses>> = {
  4: {
    network: '10.5.0.0/16',
    subnet: '10.5.1.0/24',
    lan: '10.99.1.0/24',
    localPods: ['10.5.1.20', '10.5.1.200'],
    directPod: '10.5.2.20',
    tunnelledPod: '10.5.3.20',
    member: '10.99.1.12',
    neighbour: '10.99.1.99',
    client: '203.0.113.1',
    bannedClient: '203.0.113.66',
  },
  6: {
    network: 'fd00:5::/48',
    subnet: 'fd00:5:0:1::/64',
    lan: 'fd00:99:1::/64',
    localPods: ['fd00:5:0:1::20', 'fd00:5:0:1::200'],
    directPod: 'fd00:5:0:2::20',
    tunnelledPod: 'fd00:5:0:3::20',
    member: 'fd00:99:1::12',
    neighbour: 'fd00:99:1::99',
    client: '2001:db8::1',
    bannedClient: '2001:db8::66',
  },
};

export const SERVICES = [
  { protocol: 'tcp', port: 443 },
  { protocol: 'tcp', port: 5432 },
  { protocol: 'udp', port: 53 },
] as const;

/** The input of `ipset restore`. Each name ends in the family. */
export function ipsets(family: Family): string {
  const { lan, directPod, bannedClient } = ADDRESSES[family];
  const type = `hash:net family ${family === 4 ? 'inet' : 'inet6'}`;
  return Object.entries({ office: lan, quarantine: directPod, banned: bannedClient })
    .map(([name, entry]) => `create ${name}${family} ${type}\nadd ${name}${family} ${entry}\n`)
    .join('');
}
