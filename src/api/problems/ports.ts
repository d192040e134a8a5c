/** The problems of forwarded ports. */
import { defineForRaft, list } from './definition.ts';

/**
 * The advice for a port without entry or target hosts. After `recover` or `snapshot restore`, the port's former hosts
 * may only have to join again.
 */
export function otherHostsAdvice(port: string, mayRejoin: boolean): string {
  const name = `with "tsflannel port add ${port} --on HOST --to HOST", or remove the port with "tsflannel port rm ${port}".`;
  return mayRejoin ? `Join them again, name other hosts ${name}` : `Name other hosts ${name}`;
}

export const PORT_PROBLEMS = {
  'port-not-served': defineForRaft({
    title: 'Forwarded port is not served',
    severity: 'warning',
    check: 'D23',
    explainedBy: ['ports-not-forwarded'],
    examples: [
      {
        port: '25565/tcp',
        reason: 'No running container on nas publishes 25565/tcp.',
        advice: 'Start one there with "-p 0.0.0.0:25565:PORT/tcp".',
      },
    ],
    text: ({ port, reason }) => `Forwarded port ${port} is not served. ${reason}`,
    fix: ({ advice }) => advice,
  }),
  'port-without-entry': defineForRaft({
    title: 'Forwarded port has no entry host',
    severity: 'warning',
    check: 'D23',
    examples: [false, true].map((mayRejoin) => ({ port: '25565/tcp', mayRejoin })),
    text: ({ port }) =>
      `Forwarded port ${port} is not served. None of its entry hosts is a member of the cluster.`,
    fix: ({ port, mayRejoin }) => otherHostsAdvice(port, mayRejoin),
  }),
  'port-clash': defineForRaft({
    title: 'Forwarded port is also used on this host',
    severity: 'warning',
    check: 'D23',
    examples: [false, true].map((isKept) => ({ port: '80/tcp', uses: ['80/tcp by a program'], isKept })),
    text: ({ port, uses, isKept }) =>
      `Forwarded port ${port} is also used on this host: ${list(uses)}. ` +
      (isKept
        ? 'The host keeps what it uses, and does not forward it.'
        : 'IPv4 clients reach the target host instead, except on loopback.'),
    fix: ({ port }) =>
      `Free the port on this host, or choose other entry hosts with "tsflannel port add ${port} --on HOST --to HOST".`,
  }),
  'ports-not-forwarded': defineForRaft({
    title: 'Cannot update forwarded ports',
    severity: 'error',
    check: 'D23',
    examples: [{ reason: 'nft failed: Error: Operation not supported' }],
    text: ({ reason }) => `Cannot update the rules of forwarded ports on this host: ${reason}`,
    fix: () =>
      'Check that the kernel has the modules nft_nat, nft_hash, nft_fib_ipv4 and nft_reject_ipv4. The agent keeps trying.',
  }),
  'ports-not-stored': defineForRaft({
    title: 'State of published ports is not stored',
    severity: 'warning',
    check: 'D23',
    explainedBy: ['no-quorum'],
    examples: [{ reason: 'The request timed out.' }],
    text: ({ reason }) => `Cannot store in the cluster which forwarded ports this host serves: ${reason}`,
    fix: () =>
      'Check "tsflannel status --all". The agent keeps trying, and tells the entry hosts directly meanwhile.',
  }),
};
