/** Problems of the paths to other hosts. */

import { define } from './definition.ts';

type PeerDown = { readonly name: string } & (
  | { readonly cause: 'address-taken' }
  | ({ readonly address: string | null; readonly reason: string | null } & (
      | { readonly cause: 'no-key' | 'no-possible-path' | 'unknown' }
      | { readonly cause: 'wireguard'; readonly endpoint: string }
    ))
);

export const PEER_PROBLEMS = {
  'peer-down': define({
    title: 'Host is unreachable',
    severity: 'error',
    check: 'D22',
    examples: [{ name: 'db-1', cause: 'unknown', address: '192.0.2.7', reason: null }] as PeerDown[],
    peers: ({ name }) => [name],
    text: (facts) =>
      facts.cause === 'address-taken'
        ? `Host ${facts.name} is not responding, and its last address now belongs to another host.`
        : `Host ${facts.name} (${facts.address ?? 'address unknown'}) does not answer${facts.reason === null ? '' : `: ${facts.reason}`}.`,
    fix: peerDownFix,
  }),
  // Only a warning: the user who removed the host knows that it is gone.
  'removed-host-down': define({
    title: 'Removed host still has a subnet',
    severity: 'warning',
    check: 'D22',
    examples: [{ name: 'db-1', subnet: '10.5.2.0/24' }],
    peers: ({ name }) => [name],
    text: ({ name, subnet }) =>
      `Host ${name} was removed and is not responding; ${subnet} stays reserved for it.`,
    fix: ({ subnet }) =>
      `If it will not come back, free its subnet on a voter: "tsflannel lease release ${subnet}".`,
  }),
};

function peerDownFix(facts: PeerDown): string {
  switch (facts.cause) {
    case 'address-taken':
      return `Start the agent of ${facts.name}; it then announces its new address. If the host is permanently gone, run "tsflannel member remove ${facts.name}".`;
    case 'no-key':
      return `Start the agent of ${facts.name}, which announces its key. Nothing is sent in clear text meanwhile.`;
    case 'no-possible-path':
      return 'Give the host that uses a wrong address another interface with --iface. A router between the hosts needs "Fallback": "vxlan".';
    case 'wireguard':
      return `Check that the host is up, and open WireGuard's UDP port (${facts.endpoint}) between the two hosts, in both directions. Nothing is sent in clear text in its place.`;
    case 'unknown':
      return 'Check that the host is up, that no firewall drops packets between the two hosts or pings from the container network, and that each uses the right interface (behind NAT: --iface with --public-ip).';
  }
}
