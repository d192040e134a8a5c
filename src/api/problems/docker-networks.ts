/** Problems of the Docker networks that the agent keeps for named networks, and of the containers on them. */

import { SHARED_MAC_FIX } from './container-conclusions.ts';
import { defineForRaft, list } from './definition.ts';
import { ACCEPT_MARK_OPTION, DIRECT_ROUTING_OPTION, DIRECT_ROUTING_RISK } from './docker-nftables.ts';
import { type FixedAddress, fixedAddressFix } from './network-advice.ts';
import type { RuntimeTerms } from './runtime-terms.ts';

const IN_USE = { name: 'shop', containers: ['web', 'db'] as readonly string[] };
const OUTSIDE: readonly (FixedAddress & { readonly container: string })[] = [
  { container: 'db', address: '10.6.2.10', slice: '10.6.1.0/24', instead: '10.6.1.254' },
];

export const DOCKER_NETWORK_PROBLEMS = {
  'network-name-taken': defineForRaft({
    title: 'A foreign Docker network has the name of a named network',
    severity: 'error',
    check: 'D15',
    examples: [{ name: 'shop' }],
    text: ({ name }, runtime) =>
      `${runtime.name} already has a network ${name} that this cluster did not create. Containers on it are not on the cluster's network ${name}.`,
    fix: ({ name }, runtime) =>
      `Remove its containers and run "${runtime.cli} network rm ${name}". The agent then creates the cluster's network.`,
  }),
  'network-overlaps-docker': defineForRaft({
    title: 'A Docker network overlaps a named network',
    severity: 'error',
    check: 'D15',
    examples: [
      { name: 'shop', range: '10.6.0.0/16', other: 'legacy', subnets: ['10.6.0.0/24'] as readonly string[] },
    ],
    text: ({ name, range, other, subnets }, runtime) =>
      `Network ${name} (${range}) cannot be created on this host, because it overlaps the ${runtime.name} network ${other} (${list(subnets)}).`,
    fix: ({ name, other }) =>
      `Move ${other} to another subnet, or remove ${name} with "tsflannel network rm ${name}" and create it again to get a free range.`,
  }),
  'network-change-failed': defineForRaft({
    title: 'Docker rejects a change to a named network',
    severity: 'error',
    check: 'D15',
    examples: [
      { name: 'shop', action: 'create' as 'create' | 'remove', reason: 'failed to set up the bridge' },
    ],
    text: ({ name, action, reason }, runtime) =>
      `${runtime.name} failed to ${action} network ${name}: ${reason}.`,
    fix: (_, runtime) =>
      `The agent keeps trying. See ${runtime.name}'s log for details: "journalctl -u ${runtime.logUnit}".`,
  }),
  'network-repair-repeats': defineForRaft({
    title: 'A Docker network needs repairs again and again',
    severity: 'error',
    check: 'D15',
    examples: [{ name: 'shop', repairs: 6 }],
    text: ({ name, repairs }, runtime) =>
      `${runtime.name} network ${name} was repaired ${repairs} times in a row and is wrong again. The agent now waits up to a minute between attempts.`,
    fix: (_, runtime) =>
      `Find the program or plugin that removes or changes it: "${runtime.cli} events --filter type=network".`,
  }),
  'network-not-restored': defineForRaft({
    title: 'The Docker network tsflannel cannot be recreated',
    severity: 'warning',
    check: 'D15',
    examples: [
      {
        name: 'tsflannel',
        reason: 'failed to set up the bridge',
        marker: '/var/lib/tsflannel/managed-network',
      },
    ],
    text: ({ name, reason }, runtime) =>
      `${runtime.name} network ${name} was deleted and cannot be recreated: ${reason}.`,
    fix: ({ marker }) =>
      `The agent keeps trying; "tsflannel docker-opts --apply" gives advice. If you no longer want the network, delete ${marker}.`,
  }),
  'network-options-harmful': defineForRaft({
    title: 'A named network has harmful Docker options',
    severity: 'error',
    check: 'D15',
    examples: [{ ...IN_USE, options: ['com.docker.network.bridge.inhibit_ipv4=true'] as readonly string[] }],
    text: ({ name, options, containers }, runtime) =>
      `${runtime.name} network ${name} has options from "default-network-opts" (${list(options)}) that cut off its containers: ${list(containers)}.`,
    fix: recreateContainers,
  }),
  'network-internal-local': defineForRaft({
    title: "An internal network does not span hosts with Docker's nftables backend",
    severity: 'error',
    check: 'D15',
    examples: [{ name: 'backend' }],
    text: ({ name }) =>
      `Containers on the internal network ${name} reach only those of the same host, because Docker's nftables backend drops their traffic with other hosts.`,
    fix: ({ name }, runtime) =>
      `Set "firewall-backend": "iptables" in ${runtime.configFile} and restart Docker, or recreate ${name} without --internal.`,
  }),
  'network-slice-changed': defineForRaft({
    title: "A Docker network has this host's former addresses",
    severity: 'error',
    check: 'D15',
    examples: [{ ...IN_USE, slice: '10.6.3.0/24' }],
    text: ({ name, slice, containers }, runtime) =>
      `This host's address range in network ${name} has changed to ${slice}. Other hosts cannot reach the containers that still use the old ${runtime.name} network: ${list(containers)}.`,
    fix: recreateContainers,
  }),
  'network-backend-changed': defineForRaft({
    title: "A Docker network does not suit Docker's firewall backend",
    severity: 'error',
    check: 'D15',
    examples: [IN_USE],
    text: ({ name, containers }) =>
      `Network ${name} was created before Docker switched to its nftables backend, which drops traffic from other hosts to its containers: ${list(containers)}.`,
    fix: (facts, runtime) =>
      `${recreateContainers(facts, runtime)} Or set ${ACCEPT_MARK_OPTION} and ${DIRECT_ROUTING_OPTION} in ${runtime.configFile}, and restart Docker. ${DIRECT_ROUTING_RISK}`,
  }),
  'network-mtu-changed': defineForRaft({
    title: 'The MTU of a Docker network is too large',
    severity: 'warning',
    check: 'D15',
    examples: [{ ...IN_USE, actual: 1500, wanted: 1450 }],
    text: ({ name, actual, wanted, containers }, runtime) =>
      `${runtime.name} network ${name} has MTU ${actual}, but this host now needs ${wanted}. It cannot be recreated while containers use it: ${list(containers)}.`,
    fix: recreateContainers,
  }),
  'network-removal-blocked': defineForRaft({
    title: 'Containers use a removed network',
    severity: 'warning',
    check: 'D15',
    examples: [IN_USE],
    text: ({ name, containers }) =>
      `Network ${name} was removed from the cluster, but containers on this host still use it: ${list(containers)}.`,
    fix: ({ name }, runtime) =>
      `Remove them, or run "${runtime.cli} network disconnect ${name} CONTAINER". The agent then removes the ${runtime.name} network.`,
  }),
  'network-removal-needs-docker': defineForRaft({
    title: 'A network cannot be removed while Docker is stopped',
    severity: 'warning',
    check: 'D15',
    examples: [{ name: 'shop', marker: '/var/lib/tsflannel/docker-networks' }],
    text: ({ name }, runtime) =>
      `Network ${name} cannot be removed from this host while ${runtime.name} is not running. Its range stays reserved.`,
    fix: ({ marker }, runtime) =>
      `${runtime.name === 'Docker' ? 'Start Docker' : `Run "systemctl start ${runtime.unit}"`}. If ${runtime.name} and its data have been removed permanently, delete ${marker}.`,
  }),
  'network-containers-stranded': defineForRaft({
    title: 'Stopped containers refer to a deleted Docker network',
    severity: 'warning',
    check: 'D15',
    examples: [IN_USE],
    text: ({ name, containers }, runtime) =>
      `${runtime.name} network ${name} was deleted, perhaps by "${runtime.cli} network prune", and has a new id now. These stopped containers refer to the old one and may fail to start: ${list(containers)}.`,
    fix: ({ name }, runtime) =>
      `Recreate them ("${runtime.cli} compose up --force-recreate"), or run "${runtime.cli} network disconnect ${name} CONTAINER" and "${runtime.cli} network connect ${name} CONTAINER".`,
  }),
  'container-outside-slice': defineForRaft({
    title: "A container has an address outside its host's slice",
    severity: 'warning',
    check: 'D15',
    examples: [{ name: 'shop', slice: '10.6.1.0/24', outside: OUTSIDE }],
    text: ({ name, slice, outside }) =>
      `These containers are cut off from this host, other hosts and the internet, because their addresses are outside ${slice}, this host's slice of network ${name}: ${list(outside.map(({ container, address }) => `${container} (${address})`))}.`,
    fix: ({ outside }) => fixedAddressFix(outside),
  }),
  'container-gateway-elsewhere': defineForRaft({
    title: "A container's default route keeps it from replying",
    severity: 'warning',
    check: 'D15',
    examples: [
      {
        name: 'tsflannel',
        containers: [
          'api (through shop_default, with a strict rp_filter)',
          'dns (through lan)',
        ] as readonly string[],
      },
    ],
    text: ({ name, containers }) =>
      `Other hosts cannot reach these containers on network ${name}, because the replies follow a default route that does not bring them back: ${list(containers)}.`,
    fix: ({ name }) =>
      `Use a named network in place of ${name} ("tsflannel network create NAME"), which works beside other networks.`,
  }),
  'container-mac-shared': defineForRaft({
    title: 'Containers have the same MAC address',
    severity: 'warning',
    isAdvisory: true,
    check: 'D15',
    examples: [
      { mac: '02:42:0a:05:01:02', network: 'bridge', containers: ['db', 'web'] as readonly string[] },
    ],
    text: ({ mac, network, containers }) =>
      `These containers have the same MAC address ${mac} on network ${network}, so only the one that has sent last gets its packets: ${list(containers)}.`,
    fix: () => SHARED_MAC_FIX,
  }),
};

function recreateContainers(_: unknown, runtime: RuntimeTerms): string {
  return `Remove these containers ("${runtime.cli} compose down") and start them again. The agent recreates the network as soon as it is unused.`;
}
