/**
 * Reads a problem's traits: the facts by which programs decide, so that any message can be reworded. Pure.
 *
 * Agents up to 1.2.0 send no traits. Only for their problems are the traits derived from the text, by the words that
 * those releases print. These patterns therefore stay as they are when a message changes.
 */
import type { Problem, Traits } from '../status.ts';

export function traitsOf(problem: Problem): Traits {
  return problem.traits ?? traitsInOlderText(problem);
}

/** Whether a problem about an unreachable host says only that the host is not responding, without a specific cause. */
export function lacksCause(problem: Problem): boolean {
  const { cause } = traitsOf(problem);
  return cause === 'host-down' || cause === 'unexamined';
}

function traitsInOlderText({ code, text, fix }: Problem): Traits {
  switch (code) {
    case 'peer-down':
      if (/^Check that \S+ is up and connected to the network,/.test(fix)) return { cause: 'host-down' };
      if (/^Run "tsflannel why \S+" to find the cause\.$/.test(fix)) return { cause: 'unexamined' };
      return fix.startsWith('Open the ports on ') ? { udpPorts: udpPortsIn(text) } : {};
    case 'udp-blocked':
      return { udpPorts: udpPortsIn(text) };
    case 'host-firewall-closed':
    case 'host-firewall-limits-peers':
      return text.endsWith(', which forwarded ports need.') ? {} : { udpPorts: udpPortsIn(text) };
    case 'names-not-shared':
      return text.includes('has no quorum') ? { cause: 'no-quorum' } : {};
    case 'voters-disconnected':
      return { hosts: /^The voters (\S+) and (\S+) /.exec(text)?.slice(1) ?? [] };
    case 'history-diverged':
      return {
        hosts: /^(\S+) and (\S+) /.exec(text)?.slice(1).sort() ?? [],
        isCompared: text.includes('Recovering on ') && !text.includes('the other way round'),
        isHalted: text.includes('applies no more changes'),
        ...recoveryIn(fix),
      };
    case 'database-damaged':
    case 'newer-epoch':
    case 'ca-outdated':
    case 'peer-ca-outdated':
    case 'peer-database-damaged':
    case 'peer-in-older-epoch':
    case 'peer-rolled-back':
      return recoveryIn(fix);
    default:
      return {};
  }
}

function udpPortsIn(text: string): readonly number[] {
  const lists = [...text.matchAll(/UDP (?:port )?(\d+(?:, \d+)*)/g)];
  return lists.flatMap(([, ports = '']) => ports.split(', ').map(Number));
}

function recoveryIn(fix: string): Traits {
  const [, host] = /"tsflannel recover --force-new-cluster" on ([^\s,]+)[, ]/.exec(fix) ?? [];
  return host === undefined
    ? {}
    : { recoverOn: { host, isLearner: fix.includes('Recovering on a learner') } };
}
