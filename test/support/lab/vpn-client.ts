/** A machine that reaches everything through a host, as the client of a VPN does. */
import type { Host, Lab } from './lab.ts';
import type { Namespace } from './namespace.ts';

export const VPN_RANGE = '192.168.77.0/24';
/** The rules that guides for WireGuard give to the server, apart from the masquerade. */
export const ACCEPT_VPN = 'iptables -A FORWARD -i vpn0 -j ACCEPT; iptables -A FORWARD -o vpn0 -j ACCEPT';

/** The client is behind the gateway's new interface `vpn0`. */
export async function attachVpnClient(lab: Lab, gateway: Host): Promise<Namespace> {
  const client = await lab.namespace('vpn-client');
  await gateway.configure([
    `link add vpn0 up type veth peer name eth0 netns ${client.netns}`,
    'address add 192.168.77.1/24 dev vpn0',
  ]);
  await client.configure([
    'link set eth0 up',
    'address add 192.168.77.2/24 dev eth0',
    'route add default via 192.168.77.1',
  ]);
  return client;
}
