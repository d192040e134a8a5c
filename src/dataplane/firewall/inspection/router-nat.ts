/**
 * Tells a router's source NAT from that of a VPN's start script or of a forwarded port. Only a router means
 * the host to forward between its LANs, and its rule shows that by naming its clients or its exit. Pure.
 */
import { type Condition, type Field, namesInterface } from '../rules/foreign/foreign-rule.ts';
import type { SourceNat } from '../rules/foreign/source-nat.ts';
import { parseBounds } from './listed-sources.ts';

export function isRouterNat(rule: SourceNat, lans: readonly string[]): boolean {
  const conditions = requirementsOf(rule);
  const required = (wanted: Field): readonly string[] =>
    conditions.flatMap(({ field, values, isNegated }) => (field === wanted && !isNegated && values) || []);
  // Excluding an interface that is no LAN, such as `lo`, leaves all LANs on both sides.
  const excludesLan = ({ values }: Condition): boolean =>
    lans.some((lan) => values?.some((value) => namesInterface(value, lan)));
  const namesSide = (side: Field): boolean =>
    conditions.some((each) => each.field === side && (!each.isNegated || excludesLan(each)));

  if (required('src').some((source) => !source.endsWith('/0'))) return true;

  // The rule of a forwarded port names its server, and often the interfaces on the way there.
  const destinations = required('dst');
  if (destinations.length > 0) return namesSide('in') && !destinations.some(isOneAddress);
  return namesSide('in') || namesSide('out');
}

/** The rule's conditions, and those that earlier returns add: `oifname != "eth0" return` requires eth0. */
function requirementsOf({ conditions, exemptions }: SourceNat): readonly Condition[] {
  const simple = exemptions.filter((exemption) => exemption.length === 1).flat();
  return [...conditions, ...simple.map((condition) => ({ ...condition, isNegated: !condition.isNegated }))];
}

function isOneAddress(value: string): boolean {
  const bounds = parseBounds(value);
  return bounds !== null && bounds[0] === bounds[1];
}
