/** Chooses what the map of one application shows: its services, their flows, and the parties at the other ends. Pure. */

import { isFailing } from '../../../api/connections.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import type { Flow, Party } from './flows.ts';
import { rank } from './health.ts';
import type { Service } from './services.ts';
import { compareNames, distinct } from './words.ts';

/** The most nodes and lines on one map. A larger map cannot be read. */
const NODES_MAX = 30;
const FLOWS_MAX = 90;
/** The most port labels that fit beside a node. */
const PORTS_MAX = 3;

/** A label on the map for one or more ports of a server. The lines of the flows to these ports end at the label. */
export interface Port {
  readonly text: string;
  readonly flows: readonly [Flow, ...Flow[]];
}

export interface GraphNode extends Party {
  /** False for a party outside the application, or outside the filter. */
  readonly isOwn: boolean;
  readonly ports: readonly Port[];
}

export interface ServiceGraph {
  readonly nodes: readonly GraphNode[];
  readonly flows: readonly Flow[];
  /** How many flows did not fit. Failing ones are the last to be left out. */
  readonly omitted: number;
}

export function serviceGraph(services: readonly Service[], allFlows: readonly Flow[]): ServiceGraph {
  const own = new Set(services.map(({ key }) => key));
  const ownEnds = ({ client, server }: Flow): number =>
    Number(own.has(client.key)) + Number(own.has(server.key));
  const weight = (flow: Flow): number => (isFailing(flow) ? 3 : ownEnds(flow));
  const candidates = allFlows.filter((flow) => ownEnds(flow) > 0).sort((a, b) => weight(b) - weight(a));
  const parties = new Map<string, Party>();
  const flows: Flow[] = [];
  for (const flow of candidates) {
    const added = [flow.client, flow.server].filter(({ key }) => !parties.has(key));
    if (flows.length === FLOWS_MAX || parties.size + added.length > NODES_MAX) continue;
    for (const party of added) parties.set(party.key, party);
    flows.push(flow);
  }
  for (const service of services.toSorted((a, b) => rank(a.condition.tone) - rank(b.condition.tone)))
    if (parties.size < NODES_MAX)
      parties.set(service.key, { key: service.key, name: service.name, kind: 'container', service });
  const incoming = groupBy(flows, ({ server }) => server.key);
  const nodes = [...parties.values()]
    .map((party) => ({ ...party, isOwn: own.has(party.key), ports: portsOf(incoming.get(party.key) ?? []) }))
    .sort((a, b) => Number(b.isOwn) - Number(a.isOwn) || compareNames(a.key, b.key));
  return { nodes, flows, omitted: candidates.length - flows.length };
}

/** The port labels for a server's incoming flows. The last label stands for all ports that do not fit. */
function portsOf(flows: readonly Flow[]): readonly Port[] {
  const all = distinct(flows.map(({ port }) => port)).toSorted(compareNames);
  const named = all.length > PORTS_MAX ? all.slice(0, PORTS_MAX - 1) : all;
  const rest = `+${all.length - named.length}`;
  const groups = groupBy(flows, ({ port }) => (named.includes(port) ? port : rest));
  return [...named, rest].flatMap((text) => {
    const same = groups.get(text);
    return same === undefined ? [] : [{ text, flows: same }];
  });
}
