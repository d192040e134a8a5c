/** The errors of a replica that cannot listen or has no quorum. Pure. */
import type { Endpoint } from '../../../raft/index.ts';
import { IF_VOTERS_ARE_LOST } from '../../api/problems/recovery-advice.ts';
import { EXIT, isSystemError, TsflannelError, type UserError, userError } from '../../lib/errors.ts';
import { type Halt, haltText } from './halt.ts';

export function haltedVoterError(name: string, halt: Halt): UserError {
  const advice =
    halt.kind === 'diverged'
      ? `"tsflannel status" on ${name} says what to do.`
      : 'Free or repair that disk; "tsflannel status" shows whether more voters are missing.';
  return noQuorumError(`on ${name}, ${haltText(halt)}`, advice);
}

export function missingVotersError(names: readonly string[], recoveryPlan: string | null = null): UserError {
  if (names.length === 0)
    return noQuorumError(
      'no leader is known',
      'Try again, on slow disks with a longer --timeout. If it persists, see "tsflannel status".',
    );
  return noQuorumError(
    `unreachable: ${names.join(', ')}`,
    recoveryPlan ?? `Start the unreachable hosts. ${IF_VOTERS_ARE_LOST}`,
  );
}

function noQuorumError(cause: string, advice: string): UserError {
  return userError(
    'no-quorum',
    EXIT.noQuorum,
    `Cannot make changes because the cluster has no quorum (${cause}).`,
    `${advice} Containers are not affected.`,
  );
}

/** The error for a port that this host cannot listen on. */
export function portError(bind: Endpoint, cause: unknown): TsflannelError {
  const errno = cause instanceof Error ? cause.cause : undefined;
  const code = isSystemError(errno) ? errno.code : String(cause);
  const reason = code === 'EADDRINUSE' ? 'address already in use' : code;
  return TsflannelError.of(
    'port-unavailable',
    EXIT.failed,
    `Cannot listen on port ${bind.port} (UDP and TCP): ${reason}.`,
    'Stop the other program, or choose another --port.',
    { cause },
  );
}
