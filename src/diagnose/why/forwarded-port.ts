/** The conclusion of `why` about a forwarded port. A real connection counts for more than the entry's verdict. Pure. */
import type { PortExamination } from '../../api/ports.ts';
import type { CauseCode } from '../../api/problems/cause-codes.ts';
import type { Conclusion } from '../../api/why.ts';

export function concludePort({ entry, status, connection }: PortExamination): Conclusion {
  const { port, state, reason, fix, targets } = status;
  const active = targets.filter((target) => target.active).map(({ name }) => name);
  const forwards = `${entry} forwards ${port} to ${active.join(', ') || 'a target'}`;
  const outside = `If external clients fail, check the firewall in front of ${entry}, its forwarding rules, and DOCKER-USER.`;
  if (connection === 'open' && state !== 'kept' && active.length > 0)
    return {
      kind: 'works',
      code: 'works',
      text: `${forwards}, and a connection from ${entry} succeeds. ${reason}`.trim(),
      fix: outside,
    };
  if (state === 'unknown') return { kind: 'unknown', code: 'unknown', text: reason, fix };
  if (state !== 'served')
    return {
      kind: 'cause',
      code: 'port-not-served',
      text: `Forwarded port ${port} is not served on ${entry}. ${reason}`,
      fix,
    };
  if (connection === 'closed')
    return {
      kind: 'cause',
      code: 'port-closed',
      text: `${forwards}, where the connection is refused. ${reason}`.trim(),
      fix: 'Check that the program in the container listens on 0.0.0.0, at the port that it publishes.',
    };
  if (connection === 'filtered')
    return {
      kind: 'cause',
      code: 'port-filtered',
      text: `${forwards}, and the tunnel works, but a connection from ${entry} gets no response.`,
      fix: "Check the target's DOCKER-USER chain, and the container's own firewall and routes.",
    };
  return {
    kind: 'unknown',
    code: 'unknown',
    text: `${forwards}, which it reaches, and where a healthy container publishes it. No connection was made to test it. ${reason}`.trim(),
    fix: outside,
  };
}

/** The causes that stop a sender before the entry's NAT, which the examination of addresses does not know. */
const SENDER_CAUSES: readonly CauseCode[] = [
  'network-internal',
  'networks-isolated',
  'egress-denied',
  'name-unresolved',
];

/** For `--from` and `--host`. `ofSender` is the conclusion about the entry's address. */
export function concludePortFrom(examination: PortExamination, ofSender: Conclusion): Conclusion {
  if (SENDER_CAUSES.some((code) => code === ofSender.code)) return ofSender;
  const ofPort = concludePort(examination);
  if (ofPort.kind !== 'works') return ofPort;
  const text = `${ofPort.text} The way from the sender to ${examination.entry} was not tested.`;
  return { kind: 'unknown', code: 'unknown', text, fix: 'Try a connection from the sender.' };
}
