/** The validation, defaults and notices of `network create` and `network update` for `--egress`. Pure. */
import type { NamedNetwork } from '../../../cluster/state/networks/named-network.ts';
import { exceptedProjects, type Restrictions } from '../../../config/restrictions.ts';
import { EXIT, shortList, type UserError, userError } from '../../../lib/errors.ts';

/**
 * The error if `--allow-to` has per-project exceptions but the network's policy is not enforced; else null. Only an
 * enforced policy keeps a container from using the address of another project's container.
 */
export function exceptionError(
  name: string,
  changes: Restrictions,
  before: Restrictions = {},
): UserError | null {
  const network = { ...before, ...changes };
  const projects = exceptedProjects(network);
  const isAffected = changes.policy !== undefined || changes.allowTo !== undefined;
  if (!isAffected || projects.length === 0 || network.policy === 'enforce') return null;
  return userError(
    'usage',
    EXIT.usage,
    `The --allow-to of network ${name} can have exceptions for single projects (${shortList(projects)}) only with "--policy enforce", which keeps other containers from using their addresses.`,
    'Use "--policy enforce", or give --allow-to without PROJECT=.',
  );
}

/** Adds an empty project list when an audit starts: hosts record denials only for a network with such a list. */
export function withProjectList(changes: Restrictions, before: Restrictions): Restrictions {
  const needsList = changes.egress === 'audit' && before.egressProjects === undefined;
  return needsList ? { egressProjects: [], ...changes } : changes;
}

export function egressNotices(network: NamedNetwork): readonly string[] {
  const { name, egress = 'all', egressProjects = [], allowTo = [], policy } = network;
  const notices: string[] = [];
  if (egress === 'all' && allowTo.length > 0)
    notices.push(`--allow-to has no effect on network ${name} without "--egress internet".`);
  if (egress === 'all' && egressProjects.length > 0)
    notices.push(`--egress-projects has no effect on network ${name} without "--egress internet".`);
  if (egress === 'audit' && egressProjects.length > 0)
    notices.push(
      'The audit records only IPv4. With "--egress internet", no IPv6 leaves the networks of listed projects.',
    );
  if (policy !== 'enforce' && exceptedProjects(network).length > 0)
    notices.push(
      `Until network ${name} enforces its policy, a container can forge an address to use another project's exceptions.`,
    );
  return notices;
}

/**
 * Warns that going from `--egress internet` to `audit` opens the LAN for all projects. The user may have meant to audit
 * just one more project.
 */
export function reopeningNotices({ name, egress }: NamedNetwork, changes: Restrictions): readonly string[] {
  if (egress !== 'internet' || changes.egress !== 'audit') return [];
  return [
    `The LAN is open again to network ${name} and all its projects, because an audit drops nothing. To close it, run "tsflannel network update ${name} --egress internet".`,
  ];
}
