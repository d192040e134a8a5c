/** Reads from the Raft log whether a container's labels have counted so far, when its image cannot tell any more. Pure. */
import type { HostList } from '../../../cluster/state/containers/host-list.ts';
import type { EngineContainer } from '../../../runtime/containers/containers.ts';
import type { LabelVerdict } from '../../../runtime/containers/label-verdicts.ts';
import { composeOf } from './compose.ts';
import { identityOf } from './identities.ts';
import { parseLabels } from './labels.ts';

/**
 * The verdict under which a container keeps what `logged` has for its name. The allow-from label counts as its own only
 * if the log has all of its entries, so a successor of the same name gains no client.
 */
export function loggedVerdict(container: EngineContainer, logged: HostList): LabelVerdict {
  const { name, labels } = container;
  const compose = composeOf(labels);
  const { identity } = identityOf(container, compose, parseLabels(labels).allowFrom);
  const known = logged.identities.find((each) => each.name === identity.name);
  const record = logged.containers.find(({ names }) => names[0] === name.toLowerCase()) ?? known;
  const isGranted =
    identity.allowFrom !== undefined && known?.allowFrom?.join() === identity.allowFrom.join();
  return {
    inheritsProject: compose.project !== null && record?.project === null,
    ...(isGranted && { inheritsAllowFrom: false }),
  };
}
