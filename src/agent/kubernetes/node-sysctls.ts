/**
 * /proc/sys is read-only in an unprivileged pod. The agent then leaves the sysctls to the node's administrator, and
 * names the settings that the node needs.
 */
import { constants } from 'node:fs';
import { access } from 'node:fs/promises';
import { join } from 'node:path';
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { hasManyHosts } from '../../dataplane/firewall/drivers/kernel-settings.ts';
import { type FirewallConfig, familyOf } from '../../dataplane/firewall/rules/config.ts';
import { isSystemError } from '../../lib/errors.ts';
import { FORWARDING, LIMITS_FOR_MANY_HOSTS, SYSCTL_KEY, type Sysctls } from '../../linux/proc/sysctl.ts';
import type { System } from '../../linux/system.ts';

const REFLECT_MARKS = 'net/ipv6/fwmark_reflect';

/** The `System` for the firewall. If sysctls are read-only, it hides those that the firewall would try to change. */
export async function withoutReadOnlySysctls(system: System): Promise<System> {
  if (!(await hasReadOnlySysctls(system))) return system;
  const isManaged = (key: string): boolean => SYSCTL_KEY.test(key) || key in LIMITS_FOR_MANY_HOSTS;
  const sysctls: Sysctls = {
    read: async (key) => (isManaged(key) ? null : await system.sysctls.read(key)),
    write: (key, value) => system.sysctls.write(key, value),
  };
  return { ...system, sysctls };
}

export function hasReadOnlySysctls({ root }: System): Promise<boolean> {
  return access(join(root, '/proc/sys', FORWARDING[4]), constants.W_OK).then(
    () => false,
    (error: unknown) => isSystemError(error, 'EROFS'),
  );
}

/**
 * Problems that name the sysctls that the node's administrator must set. `hasFallback` says that a peer can have
 * both a direct path and a tunnel. rp_filter and accept_ra are left to the host checks.
 */
export async function sysctlProblems(
  sysctls: Sysctls,
  config: FirewallConfig,
  hasFallback: boolean,
): Promise<readonly Problem[]> {
  const problems: Problem[] = [];
  for (const family of config.families) {
    const key = FORWARDING[familyOf(family)];
    // Report disabled forwarding only once the bridge exists, because the CNI plugin enables forwarding when it
    // creates the bridge for the first pod.
    if (family.bridge !== undefined && (await sysctls.read(key)) === '0')
      problems.push(problem('pods-not-forwarded', { setting: settingText(key, '1') }));
  }
  const hasIpv6 = config.families.map(familyOf).includes(6);
  if (hasIpv6 && hasFallback && (await sysctls.read(REFLECT_MARKS)) === '0')
    problems.push(
      problem('node-sysctl', { settings: [settingText(REFLECT_MARKS, '1')], need: 'ipv6-probes' }),
    );
  const limits = hasManyHosts(config) ? await missingLimits(sysctls) : [];
  if (limits.length > 0) problems.push(problem('node-sysctl', { settings: limits, need: 'neighbours' }));
  return problems;
}

async function missingLimits(sysctls: Sysctls): Promise<readonly string[]> {
  const settings: string[] = [];
  for (const [key, least] of Object.entries(LIMITS_FOR_MANY_HOSTS)) {
    const value = await sysctls.read(key);
    if (value !== null && Number(value) < Number(least)) settings.push(settingText(key, least));
  }
  return settings;
}

function settingText(key: string, value: string): string {
  return `${key.replaceAll('/', '.')}=${value}`;
}
