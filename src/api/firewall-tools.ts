/** How `status` and `doctor` name the firewall tools of a host that manages without a complete iptables. Pure. */
import { MODULES_PACKAGE } from './problems/kernel-modules.ts';

const REASONS = new Map([
  ['program', 'iptables is not installed'],
  ['modules', `iptables has no kernel modules (on RHEL 10 they are in ${MODULES_PACKAGE})`],
  ['table', "iptables' table filter has native nftables rules"],
]);

/** Says why the host does not use iptables, given what it `lacks`. A newer agent may send an unknown value. */
export function whyWithoutIptables(lacks: string): string {
  return REASONS.get(lacks) ?? 'iptables cannot be used';
}
