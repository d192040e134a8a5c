/** The conclusions of `tsflannel why` that concern named networks. */
import type { Conclusion } from '../why.ts';
import { cause, unknown } from './conclusions.ts';
import { commandWord } from './definition.ts';
import { KEEP_DEFAULT_ROUTE } from './network-advice.ts';

/** A network in words; null stands for the default network. */
function inWords(network: string | null): string {
  return network === null ? 'the default network' : `network ${network}`;
}

export const NETWORK_CAUSES = {
  isolated: (from: string, source: string | null, ip: string, target: string | null): Conclusion =>
    cause(
      'networks-isolated',
      `${from} is on ${inWords(source)} and ${ip} is on ${inWords(target)}. tsflannel drops packets between networks.`,
      source === null || target === null
        ? `Connect the container of the default network with "docker network connect ${KEEP_DEFAULT_ROUTE} ${target ?? source} CONTAINER" (Docker 28 or later), or publish the port.`
        : `Put both containers on one network with "docker network connect ${target} CONTAINER", or publish the port.`,
    ),
  /** `others` are the hosts that have access, whose list the option would replace. */
  noHostAccess: (client: string, host: string, network: string, others: readonly string[]): Conclusion =>
    cause(
      'networks-isolated',
      `${client} has the network mode host, and ${host} has no host access to network ${network}.`,
      `Recreate ${client} on that network, or give all programs of ${host} access with "tsflannel network update ${network} --host-access=${[...others, host].join(',')}".`,
    ),
  internal: (from: string, network: string, ip: string): Conclusion =>
    cause(
      'network-internal',
      `${from} is on the internal network ${network}, which has no way out to ${ip}.`,
      'Also connect the container to a network that is not internal.',
    ),
  unavailable: (host: string, network: string): Conclusion =>
    cause(
      'network-unavailable',
      `Network ${network} is not set up on ${host}.`,
      `"tsflannel status" on ${host} shows the reason.`,
    ),
  noReplica: (service: string): Conclusion =>
    cause(
      'no-replica',
      `Service ${service} has no running container, so connections to it are refused.`,
      `Start a container with the label io.tsflannel.service=${commandWord(service, 'NAME')}.`,
    ),
  unresolved: (client: string, name: string, ip: string): Conclusion =>
    cause(
      'name-unresolved',
      `${client} can reach ${ip}, but cannot resolve the name ${name}.`,
      `Use the full name that "tsflannel names ${name} --json" shows, or check "tsflannel status".`,
    ),
  noDnsServer: (client: string, address: string): Conclusion =>
    cause(
      'name-unresolved',
      `${client} is only on internal networks, from which Docker forwards no DNS queries, so it resolves no names on other hosts.`,
      `Recreate it with "dns: ${address}" in compose.yaml, or with "--dns ${address}".`,
    ),
  outdated: (name: string, ip: string, holder: string, host: string): Conclusion =>
    cause(
      'name-outdated',
      `${name} leads to ${ip}, which now belongs to ${holder} on ${host}. The list of that host's containers is outdated here.`,
      `Run "tsflannel status" here and on ${host}, and fix what it reports about the quorum, disks or versions.`,
    ),
  noPermittedClient: (network: string, server: string): Conclusion =>
    cause(
      'policy-denied',
      `The policy of network ${network} lets no container of this host make that connection to ${server}.`,
      `Name a client with --from, or see who may connect with "tsflannel network inspect ${network}".`,
    ),
  noSlice: (ip: string, network: string): Conclusion =>
    cause(
      'no-lease',
      `${ip} is in a part of network ${network} that is not assigned to any host.`,
      `List the assigned parts with "tsflannel network inspect ${network}".`,
    ),
};

export const NETWORK_DOUBTS = {
  untested: (ip: string, port: number | undefined, network: string, peer: string): Conclusion =>
    unknown(
      `${ip} is on network ${network} on ${peer}. It was not tested, because this host cannot send a probe from a container's address.`,
      `Run "tsflannel why ${port === undefined ? ip : `${ip}:${port}`}" on ${peer}. To test from this host, its agent needs CAP_NET_RAW and the kernel module nf_conntrack_netlink.`,
    ),
  noResponse: (ip: string): Conclusion =>
    unknown(
      `${ip} does not respond to this host.`,
      'Run the same command on the host that has that address.',
    ),
  noReply: (host: string, ip: string, network: string): Conclusion =>
    unknown(
      `${ip} does not reply to its own host ${host}. No container may have that address.`,
      `List the containers with "docker network inspect ${network}".`,
    ),
};
