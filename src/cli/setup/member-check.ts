/**
 * The checks of `--if-needed` on a host that is already set up: whether it is still a member, and still holds the
 * address ranges that its containers use.
 */
import type { Status } from '../../api/status.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { pollUntil } from '../../lib/async/poll.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import type { Context } from '../context.ts';

/** How long an agent gets to hear from the voters, and to compare Docker's networks with this host's address ranges. */
const SETTLE_MS = 2_000;
const POLL_MS = 100;

const OUTSIDE_CLUSTER: readonly string[] = ['removed', 'newer-epoch'];
const ON_FORMER_ADDRESSES: readonly string[] = [
  'bridge-on-foreign-subnet',
  'network-slice-changed',
  'displaced',
];

/** Throws TsflannelError (exit 7) if the agent knows that this host is outside the cluster. A missing quorum is no error. */
export async function requireMembership(context: Context): Promise<void> {
  // Wait briefly for a quorum, because an agent reports ready before it has heard from any voter.
  const { problems } = await context.ask('wait', { target: 'quorum' }, SETTLE_MS).catch((error: unknown) => {
    if (!(error instanceof TsflannelError)) throw error;
    return context.ask('status', {});
  });
  const outside = problems.find(({ code }) => OUTSIDE_CLUSTER.includes(code));
  if (outside === undefined) return;
  const { code, text, fix } = outside;
  throw new TsflannelError({ code, exitCode: EXIT.conflict, text, fix });
}

/** A warning for each network whose containers have addresses that this host has lost. */
export async function addressWarnings(context: Context): Promise<readonly string[]> {
  let problems: Status['problems'] = [];
  const hasSettled = async (): Promise<boolean> => {
    const status = await context.ask('status', {});
    problems = status.problems;
    return !status.networks?.some(({ state }) => state === 'pending');
  };
  await pollUntil(hasSettled, deadline(SETTLE_MS), POLL_MS);
  return problems
    .filter(({ code }) => ON_FORMER_ADDRESSES.includes(code))
    .map(({ text, fix }) => `Warning: ${text}\n${fix}`);
}
