/** Follows the advice that tsflannel prints about a host's firewall. */
import type { Problem, Status } from '../../../src/api/status.ts';
import type { DebianRoot } from './debian-root.ts';

const QUOTED_COMMAND = /(?<=")(firewall-cmd|ufw|nft (add|insert)|iptables -w) [^"]*/g;

/** Runs the quoted commands of a message, and returns them. Each must succeed, and there must be one. */
export async function followAdvice(root: DebianRoot, advice: string): Promise<readonly string[]> {
  const commands = advice.replace(/\s+/g, ' ').match(QUOTED_COMMAND);
  if (commands === null) throw new Error(`The message has no command for a firewall: ${advice}`);
  for (const command of commands) await root.shell(command);
  return commands;
}

export async function statusProblems(root: DebianRoot): Promise<readonly Problem[]> {
  const status: Status = JSON.parse((await root.tryRun(['tsflannel', 'status', '--json'])).stdout);
  return status.problems;
}
