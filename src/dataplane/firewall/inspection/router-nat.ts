/**
 * Distinguishes a router's source NAT rule from one added by a VPN's start script or for a forwarded port. Only a
 * router's rule implies that the host is meant to forward between its LANs. Such a rule matches on its clients
 * (source range or input interface) or on its output interface. Pure.
 */
import { type Condition, type Field, namesInterface } from '../rules/foreign/foreign-rule.ts';
import type { SourceNat } from '../rules/foreign/source-nat.ts';
import { parseBounds } from './listed-sources.ts';

export function isRouterNat(rule: SourceNat, lans: readonly string[]): boolean {
  const conditions = requirementsOf(rule);
  const required = (wanted: Field): readonly string[] =>
    conditions.flatMap(({ field, values, isNegated }) => (field === wanted && !isNegated && values) || []);
  const ranges = (side: Field): readonly string[] => required(side).filter((range) => !range.endsWith('/0'));
  const namesInterfaces = (side: Field): boolean =>
    conditions.some((condition) => condition.field === side && tellsLansApart(condition, lans));

  if (ranges('src').length > 0) return true;

  // The rule of a forwarded port names that port or its server, and often the interfaces on the way there.
  const destinations = ranges('dst');
  if (required('port').some((port) => !port.includes('-')) || destinations.some(isOneAddress)) return false;
  return namesInterfaces('in') || (namesInterfaces('out') && destinations.length === 0);
}

/**
 * Whether a test of interfaces selects some LANs. False for one that every LAN passes, such as `oifname !=
 * "lo"` or `oifname "*"`.
 */
function tellsLansApart({ values, isNegated }: Condition, lans: readonly string[]): boolean {
  const named = lans.filter((lan) => values?.some((value) => namesInterface(value, lan)));
  return isNegated ? named.length > 0 : named.length < lans.length || lans.length < 2;
}

/**
 * The rule's conditions, plus those implied by earlier `return` rules: after `oifname != "eth0" return`, the output
 * interface must be eth0.
 */
function requirementsOf({ conditions, exemptions }: SourceNat): readonly Condition[] {
  const simple = exemptions.filter((exemption) => exemption.length === 1).flat();
  return [...conditions, ...simple.map((condition) => ({ ...condition, isNegated: !condition.isNegated }))];
}

function isOneAddress(value: string): boolean {
  const bounds = parseBounds(value);
  return bounds !== null && bounds[0] === bounds[1];
}
