/** Finds the rule in this host's firewall, if any, that blocks UDP between its agent and other agents. Pure. */

import { problem } from '../../../api/problems/catalogue.ts';
import { evaluatePacket } from '../../../dataplane/firewall/inspection/evaluator.ts';
import { hostAddress } from '../../../dataplane/interface/interface-selection.ts';
import { groupBy } from '../../../lib/collections/group-by.ts';
import { ipFamily } from '../../../lib/net/ip.ts';
import { uplinksOf } from '../../../lib/net/uplinks.ts';
import { type Contact, type HostRecord, isUnknown } from '../host-record.ts';
import { rulesetOf } from './foreign-drops.ts';
import { NO_AGENT, type Verdict } from './verdict.ts';

export function evaluateUdp(record: HostRecord): Verdict {
  const { agent, contacts, options } = record;
  if (agent.state !== 'running') return NO_AGENT;
  const blocked = agent.status.problems.find(({ code }) => code === 'udp-blocked')?.peers ?? [];
  const affected = contacts.filter(({ name }) => blocked.includes(name));
  return [...groupBy(affected, (contact) => blockingRule(record, contact))].flatMap(([rule, same]) =>
    rule === null
      ? []
      : problem('agent-port-closed', { port: options.port, rule, names: same.map(({ name }) => name) }),
  );
}

function blockingRule({ firewall, interface: external, options }: HostRecord, peer: Contact): string | null {
  if (isUnknown(firewall) || isUnknown(external)) return null;
  const { host } = external.value;
  const own = hostAddress(host, ipFamily(peer.ip));
  if (own === null) return null;
  const rules = rulesetOf(firewall.value, ipFamily(peer.ip), false);
  const udp = { protocol: 'udp', state: 'new', in: null, out: null } as const;
  const incoming = { ...udp, src: peer.ip, dst: own, port: options.port };
  const outgoing = { ...udp, src: own, dst: peer.ip, port: peer.port };
  const evaluations = uplinksOf(host).flatMap((uplink) => [
    evaluatePacket(rules, ['prerouting', 'input'], { ...incoming, in: uplink }),
    evaluatePacket(rules, ['output'], { ...outgoing, out: uplink }),
  ]);
  return evaluations.find(({ verdict }) => verdict === 'drop')?.rule ?? null;
}
