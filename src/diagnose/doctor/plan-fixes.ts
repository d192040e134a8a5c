/**
 * Plans the repairs of `doctor --fix`. It may change what tsflannel owns and the sysctls that it needs, and add a
 * tsflannel file to the configuration of another program. tsflannel's rules in a saved ruleset count as its own. All other
 * findings are left to the user. Pure.
 */

import { entryOf } from '../../api/problems/catalogue.ts';
import { FORWARDING } from '../../linux/proc/sysctl.ts';
import { blockingSysctls } from '../host/forwarding.ts';
import type { CheckResult } from './checks.ts';
import { expectedNeeds } from './expected.ts';
import { type HostRecord, isUnknown } from './host-record.ts';

/** A configuration file from deploy/host for another program. */
export interface DropIn {
  /** The path below deploy/host. */
  readonly from: string;
  readonly to: string;
  /** The command that makes the program read the file. The user must run it, because it may interrupt the network. */
  readonly activate: string;
}

export type Fix =
  /** Asks the running agent to check and repair routes, devices, firewall, sysctls and subnet.env. */
  | { readonly kind: 'resync' }
  /** Sets these forwarding sysctls of single interfaces to 1. */
  | { readonly kind: 'forwarding'; readonly keys: readonly string[] }
  /** Sets rp_filter of our interfaces from strict to loose, while no agent runs. */
  | { readonly kind: 'reverse-path' }
  /** Writes subnet.env from the stored lease, while no agent runs. */
  | { readonly kind: 'subnet-file' }
  /** Makes the data directory accessible to root only. */
  | { readonly kind: 'private-directory' }
  /** Keeps NetworkManager from managing docker0. */
  | { readonly kind: 'unmanage-docker0' }
  /** Keeps NetworkManager from managing tsflannel's own devices. */
  | { readonly kind: 'unmanage-devices' }
  /** Takes tsflannel's rules out of the saved rulesets that do not load with them. */
  | { readonly kind: 'saved-ruleset' }
  | ({ readonly kind: 'drop-in' } & DropIn);

export interface PlannedFix {
  /** The code of the check that the fix is for. */
  readonly code: string;
  readonly fix: Fix;
}

const UDEV: Fix = {
  kind: 'drop-in',
  from: 'usr/lib/systemd/network/50-tsflannel.link',
  to: '/etc/systemd/network/50-tsflannel.link',
  activate: 'udevadm control --reload',
};

export function planFixes(record: HostRecord, results: readonly CheckResult[]): readonly PlannedFix[] {
  const planned = results.flatMap(({ code, findings }) =>
    findings.flatMap((finding) => fixesOf(finding.code, record).map((fix) => ({ code, fix }))),
  );
  const once = new Map(planned.map((each) => [`${each.code} ${JSON.stringify(each.fix)}`, each]));
  return [...once.values()];
}

function fixesOf(code: string, record: HostRecord): readonly Fix[] {
  const runs = record.agent.state === 'running';
  switch (entryOf(code)?.repair) {
    case 'resync':
      return runs ? [{ kind: 'resync' }] : [];
    case 'forwarding':
      return [...interfaceForwarding(record), ...(runs ? [{ kind: 'resync' } as const] : [])];
    case 'reverse-path':
      return [{ kind: runs ? 'resync' : 'reverse-path' }];
    case 'subnet-file':
      return [{ kind: runs ? 'resync' : 'subnet-file' }];
    case 'private-directory':
      return [{ kind: 'private-directory' }];
    case 'network-manager-drop-in':
      return [{ kind: 'unmanage-devices' }];
    case 'unmanage-docker0':
      return [{ kind: 'unmanage-docker0' }];
    case 'saved-ruleset':
      return [{ kind: 'saved-ruleset' }];
    case 'device-mac':
      return [...(hasUdevChosenMac(record) ? [UDEV] : []), ...(runs ? [{ kind: 'resync' } as const] : [])];
    case undefined:
      return [];
  }
}

/**
 * The fix that turns forwarding on for single interfaces. Forwarding of the whole host is left to the agent,
 * which first installs the rules that restrict it.
 */
function interfaceForwarding(record: HostRecord): readonly Fix[] {
  const needs = expectedNeeds(record);
  if (needs === null || isUnknown(record.hostSettings)) return [];

  const { sysctls } = record.hostSettings.value;
  const keys = blockingSysctls(sysctls, needs);
  return keys.length === 0 || sysctls[FORWARDING[4]] === '0' ? [] : [{ kind: 'forwarding', keys }];
}

function hasUdevChosenMac({ hostSettings }: HostRecord): boolean {
  if (isUnknown(hostSettings)) return false;
  return hostSettings.value.devices.some(({ macPolicy }) => macPolicy !== null && macPolicy !== 'none');
}
