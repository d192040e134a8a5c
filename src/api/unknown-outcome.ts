/** The error for a change of the cluster that may or may not have been made. Pure. */
import { TsflannelError, type UserError } from '../lib/errors.ts';
import type { MethodName } from './protocol.ts';

/** A command was sent to the leader, whose response did not arrive. It may still be applied. */
export class UnconfirmedError extends TsflannelError {}

/** For each method that changes the cluster, the command that shows its effect. */
const SHOWN_BY: Partial<Record<MethodName, string>> = {
  configRollback: 'config history',
  configSet: 'config history',
  leaseRelease: 'lease ls',
  leaseReserve: 'lease ls',
  leave: 'member ls',
  memberDrain: 'member ls',
  memberPrune: 'member ls',
  memberRemove: 'member ls',
  memberRole: 'member ls',
  networkCreate: 'network ls',
  networkRemove: 'network ls',
  networkUpdate: 'network inspect NETWORK',
  portAdd: 'port ls',
  portRemove: 'port ls',
  rekey: 'status --json',
  serviceRemove: 'service ls',
  tokenCreate: 'token ls',
  tokenRevoke: 'token ls',
  transferLeader: 'member ls',
};

/** Rewrites the error of a call that got no response. A method that only reads keeps its error. */
export function withUnknownOutcome(method: MethodName, error: TsflannelError): TsflannelError {
  const command = SHOWN_BY[method];
  if (command === undefined) return error;

  // A host's WireGuard key appears only in the status of other hosts.
  const where = method === 'rekey' ? 'another host' : 'a voter that has a quorum';
  const check = `Run "tsflannel ${command}" on ${where} to see the outcome.`;
  const refusal: UserError = {
    ...error.refusal,
    text: `${error.refusal.text} The outcome is unknown: the change was sent, and may have been made.`,
    // Other errors advise repeating the command, which could fail because the first attempt has succeeded.
    fix: error instanceof UnconfirmedError ? `${check} ${error.refusal.fix}` : check,
  };
  return new TsflannelError(refusal, { cause: error.cause });
}
