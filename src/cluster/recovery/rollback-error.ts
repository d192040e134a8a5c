/** The error of a host whose data directory is older than another host has seen it, with the way back. Pure. */
import { LEARNER_TAKES_OVER } from '../../api/problems/recovery-advice.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Rollback } from '../cluster-file.ts';

const RECOVER = '"tsflannel recover --force-new-cluster"';
const FOR_A_CLONE =
  'On a clone of another host, run "tsflannel down --purge" instead, and join as a new host.';

export function rollbackError(dataDir: string, rollback: Rollback): TsflannelError {
  return TsflannelError.of(
    'rolled-back',
    EXIT.refused,
    `The data directory ${dataDir} is older than ${rollback.witness} expects: it was rolled back or copied.`,
    `${wayBack(rollback)} ${FOR_A_CLONE}`,
  );
}

function wayBack({ name, witness, isOnlyVoter }: Rollback): string {
  if (!isOnlyVoter) return 'Run "tsflannel rejoin" here, which keeps the name and subnet of this host.';
  return (
    `This host was the only voter. Stop the agent on ${witness}, run ${RECOVER} there, and join the other hosts as it says. ` +
    `That loses only what ${witness} has not received, such as changes since the rollback. ${LEARNER_TAKES_OVER} ` +
    `Recovering on ${name} instead loses the changes between the snapshot and the rollback. ` +
    'If the other hosts have a leader, "tsflannel rejoin" here is enough.'
  );
}
