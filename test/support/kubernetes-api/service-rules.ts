/** The NAT of kube-proxy and of the plugin portmap, for a lab without either. All of it leads to port 80 of a pod. */
import type { Host } from '../lab/lab.ts';

export interface Service {
  readonly address: string;
  readonly port: number;
  readonly endpoint: string;
  /** The clients that are masqueraded, apart from the endpoint itself: those outside the pod network, all, or none. */
  readonly masquerades: 'external' | 'all' | 'none';
}

export async function proxyWithIptables(
  host: Host,
  network: string,
  services: readonly Service[],
): Promise<void> {
  const isIpv6 = network.includes(':');
  const rules = services.flatMap(({ address, port, endpoint, masquerades }) => {
    const match = `-A KUBE-SERVICES -d ${address} -p tcp --dport ${port}`;
    const clients = [
      `-s ${endpoint}`,
      ...{ external: [`! -s ${network}`], all: [''], none: [] }[masquerades],
    ];
    return [
      ...clients.map((client) => `${match} ${client} -j MARK --or-mark 0x4000`),
      `${match} -j DNAT --to-destination ${isIpv6 ? `[${endpoint}]` : endpoint}:80`,
    ];
  });
  const input = `*nat
:KUBE-SERVICES -
:KUBE-POSTROUTING -
-I PREROUTING -j KUBE-SERVICES
-I OUTPUT -j KUBE-SERVICES
-I POSTROUTING -j KUBE-POSTROUTING
-A KUBE-POSTROUTING -m mark ! --mark 0x4000/0x4000 -j RETURN
-A KUBE-POSTROUTING -j MARK --xor-mark 0x4000
-A KUBE-POSTROUTING -j MASQUERADE
${rules.join('\n')}
COMMIT
`;
  await host.run([isIpv6 ? 'ip6tables-restore' : 'iptables-restore', '--noflush'], { input });
}

/** Only for IPv4, and for clients other than the node and the endpoint. */
export async function proxyWithNftables(
  host: Host,
  network: string,
  services: readonly Service[],
): Promise<void> {
  const rules = services.flatMap(({ address, port, endpoint, masquerades }) => {
    const match = `ip daddr ${address} tcp dport ${port}`;
    const clients = { external: [`ip saddr != ${network}`], all: [''], none: [] }[masquerades];
    return [
      ...clients.map((client) => `${match} ${client} meta mark set mark or 0x4000`),
      `${match} dnat to ${endpoint}:80`,
    ];
  });
  const input = `table ip kube-proxy {
    chain services { type nat hook prerouting priority dstnat; ${rules.join('; ')}; }
    chain masquerading { type nat hook postrouting priority srcnat; mark and 0x4000 != 0 meta mark set mark xor 0x4000 masquerade; }
  }`;
  await host.run(['nft', input]);
}
