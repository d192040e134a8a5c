/** A local network of the container runtime whose subnet contains the addresses of other hosts. */
import { commandWord, defineForRaft, list } from './definition.ts';
import type { RuntimeTerms } from './runtime-terms.ts';

export interface CoveringNetwork {
  /** The runtime's name for the network; null if the runtime does not list it, as while it is stopped. */
  readonly network: string | null;
  readonly bridge: string;
  readonly subnet: string;
  readonly hosts: readonly { readonly name: string; readonly ip: string }[];
}

const HOSTS = [{ name: 'db-1', ip: '172.17.0.7' }];

export const COVERED_HOST_PROBLEMS = {
  'docker-network-covers-host': defineForRaft<CoveringNetwork>({
    title: "Docker network covers another host's address",
    severity: 'error',
    check: 'D14',
    examples: [
      { network: 'shop_default', bridge: 'br-3f9a12c4d5e6', subnet: '172.17.0.0/16', hosts: HOSTS },
      { network: 'bridge', bridge: 'docker0', subnet: '172.17.0.0/16', hosts: HOSTS },
    ],
    peers: ({ hosts }) => hosts.map(({ name }) => name),
    text: ({ network, bridge, subnet, hosts }, runtime) => {
      const owner = network === null ? 'bridge' : `${runtime.name} network ${network}`;
      const covered = list(hosts.map(({ name, ip }) => `${name} (${ip})`));
      return `The local ${owner} (${subnet} on ${bridge}) covers the address of ${covered}, so packets to that address never leave this host.`;
    },
    fix: coveringAdvice,
  }),
};

function coveringAdvice({ network, bridge }: CoveringNetwork, runtime: RuntimeTerms): string {
  const { name, cli, configFile, restart } = runtime;
  if (bridge === 'docker0')
    return `Set "bip" in ${configFile} to a range that no host uses, and restart Docker, which stops its containers: "${restart}".`;
  if (network === null)
    return `Run "ip link delete ${commandWord(bridge, 'BRIDGE')}". If ${name} recreates the bridge, give its network a subnet that no host uses.`;
  return `Stop its containers, and run "${cli} network rm ${commandWord(network, 'NETWORK')}". Then recreate the network and its containers with a subnet that no host uses.`;
}
