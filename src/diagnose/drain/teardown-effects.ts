/**
 * Describes what `tsflannel down` and `leave` interrupt, in addition to the traffic between this host's containers and
 * those of other hosts. Pure.
 */
import type { Container } from '../../api/applications.ts';
import { addressesOf } from '../../api/connections.ts';
import type { RaftStatus } from '../../api/status.ts';
import { type NamedNetwork, sharesLabels } from '../../cluster/state/networks/named-network.ts';
import { shortList } from '../../lib/errors.ts';

const NAMED_MAX = 40;

export interface TeardownFacts {
  readonly command: 'down' | 'leave';
  /** This host's containers; none if the agent does not respond. */
  readonly containers: readonly Pick<Container, 'name' | 'networks'>[];
  /** The agent's status; null if it does not respond. */
  readonly status: {
    readonly raft: Pick<RaftStatus, 'role' | 'voters' | 'learners' | 'failureTolerance'>;
    readonly relayedBytes?: number;
  } | null;
  /** Whether containers are in this host's subnet, and the agent masquerades for them. */
  readonly masqueradesContainers: boolean;
  /** The named networks that have containers on this host. */
  readonly networks: readonly NamedNetwork[];
  /** The ids of the networks that have services. */
  readonly withServices: readonly string[];
  /** The ports that are forwarded from or to this host. */
  readonly forwardedPorts: readonly string[];
}

/** One sentence for each effect, worded so that it can be shown before or after the command. */
export function teardownEffects(facts: TeardownFacts): readonly string[] {
  const { command, containers, status, masqueradesContainers, networks, withServices } = facts;
  const sentences: string[] = [];
  const addFor = (
    affected: readonly { readonly name: string }[],
    sentence: (names: string) => string,
  ): void => {
    const names = affected.map(({ name }) => name);
    if (names.length > 0) sentences.push(sentence(shortList(names, NAMED_MAX)));
  };
  const connected = containers.filter((container) => addressesOf(container).length > 0);
  const enforced = networks.filter(({ policy }) => policy === 'enforce');
  const balanced = networks.filter(({ id }) => withServices.includes(id));

  addFor(connected, (names) => `These containers lose the other hosts and the cluster's DNS: ${names}.`);
  if (masqueradesContainers)
    sentences.push(
      "Containers in this host's subnet lose the internet, because tsflannel masquerades for them.",
    );
  addFor(
    enforced,
    (names) => `The enforced policy closes ${names}, also between the containers of this host.`,
  );
  addFor(
    balanced,
    (names) => `The service addresses of ${names} stop working here, also for local replicas.`,
  );
  addFor(
    networks.filter(sharesLabels),
    (names) => `Proxies on this host lose the discovery socket of ${names}.`,
  );
  if (facts.forwardedPorts.length > 0) {
    const ports = shortList(facts.forwardedPorts, NAMED_MAX);
    const afterwards = command === 'leave' ? ' If it joins again, repeat "tsflannel port add".' : '';
    sentences.push(`These ports are no longer forwarded from or to this host: ${ports}.${afterwards}`);
  }
  if (status?.relayedBytes !== undefined) sentences.push('Hosts behind NAT lose this host as a relay.');
  if (command === 'down' && holdsQuorum(facts))
    sentences.push('The cluster has no quorum without this voter, so changes to it fail on all hosts.');
  return sentences;
}

function holdsQuorum({ status }: TeardownFacts): boolean {
  if (status === null) return false;
  const { role, voters, learners, failureTolerance } = status.raft;
  const hasOtherHosts = (voters ?? 0) + (learners ?? 0) > 1;
  return (role === 'leader' || role === 'follower') && failureTolerance === 0 && hasOtherHosts;
}
