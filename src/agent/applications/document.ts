/** Puts the reports of all hosts together into the document of `ps` and `connections`, within its size limit. Pure. */
import type { ApplicationHost, Applications, Container } from '../../api/applications.ts';
import { type Flow, mostImportant } from '../../api/flow.ts';
import { type HostContainer, withinBytes } from '../../cluster/queries/reports.ts';
import type { NodeId } from '../../cluster/state/node-id.ts';
import { type Directory, inListOrder, mergeFlows } from '../../diagnose/connections/merge.ts';

export const CONNECTIONS_MAX = 10_000;
/** The size limit of each of the two lists. Both fit into a response of the control socket. */
const LIST_BYTES_MAX: number = 7 << 20;

export interface SurveyedHost {
  readonly nodeId: NodeId;
  readonly host: ApplicationHost;
  readonly containers: readonly HostContainer[];
  readonly stale: boolean;
  readonly flows: readonly Flow[];
}

export interface SurveyResult {
  readonly hosts: readonly SurveyedHost[];
  readonly restricted: boolean;
  readonly directory: Directory;
}

export function applicationsDocument({ hosts, restricted, directory }: SurveyResult): Applications {
  // Hosts take turns, so that a cut takes the last containers of the fullest hosts.
  const all = hosts
    .flatMap(({ host: { id, name }, containers, stale }) =>
      containers.map((container, turn) => ({ turn, container: { node: { id, name }, ...container, stale } })),
    )
    .sort((a, b) => a.turn - b.turn)
    .map(({ container }) => container);
  const containers = withinBytes(all, LIST_BYTES_MAX);
  const merged = mergeFlows(new Map(hosts.map(({ nodeId, flows }) => [nodeId, flows])), directory);
  const connections = withinBytes(inListOrder(mostImportant(merged, CONNECTIONS_MAX)), LIST_BYTES_MAX);
  const isCut = containers.length < all.length || connections.length < merged.length;
  return {
    hosts: hosts.map(({ host }) => host).sort((a, b) => compareNames(a.name, b.name)),
    containers: containers.toSorted(byProjectAndName),
    services: [...directory.services.values()],
    connections,
    truncated: isCut || hosts.some(({ host }) => host.truncated),
    restricted,
  };
}

function byProjectAndName(a: Container, b: Container): number {
  return (
    Number(a.project === null) - Number(b.project === null) ||
    compareNames(a.project ?? '', b.project ?? '') ||
    compareNames(a.name, b.name) ||
    compareNames(a.node.name, b.node.name)
  );
}

/** Orders `web-2` before `web-10`. Intl.Collator would load megabytes of locale data into the agent. */
function compareNames(a: string, b: string): number {
  if (a === b) return 0;
  const padded = (name: string): string => name.replace(/\d+/g, (digits) => digits.padStart(8, '0'));
  return padded(a) < padded(b) ? -1 : 1;
}
