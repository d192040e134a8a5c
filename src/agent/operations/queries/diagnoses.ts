/** Runs `why` and the checks of `doctor` remotely: sends such requests to other hosts, and handles theirs. */
import type { WhyAnswer } from '../../../api/answers.ts';
import type { ReportedCheck } from '../../../api/checks.ts';
import type { Params } from '../../../api/protocol.ts';
import { notResponding } from '../../../cluster/rpc/forwarding.ts';
import type { QueryOf, ResponseTo } from '../../../cluster/rpc/queries/registry.ts';
import type { Member } from '../../../cluster/state/members/member.ts';
import { matchMember } from '../../../cluster/state/members/member-match.ts';
import type { HostRecord } from '../../../diagnose/doctor/host-record.ts';
import type { ReadOptions } from '../../../diagnose/doctor/read-host.ts';
import { deadline } from '../../../lib/async/deadline.ts';
import { EXIT, orThrow, TsflannelError } from '../../../lib/errors.ts';
import { localState } from '../../cluster/local-state.ts';
import { queryHost } from '../../cluster/queries/query-host.ts';
import { rateLimit } from '../../cluster/queries/rate-limit.ts';
import type { Directories } from '../../control/local-api.ts';
import type { AgentOperation, Operation, RunningAgent } from '../operation.ts';
import { why } from '../reports/why.ts';

/** How long a host works on a query; less than the sender waits. */
const WORK_MS = 12_000;

export function whyResponder(agent: RunningAgent): (query: QueryOf<'why'>) => Promise<object> {
  const admit = rateLimit({ burst: 5, intervalMs: 1_000 });
  return async ({ method: _, ...params }) => {
    admit();
    return await why(agent, params, deadline(WORK_MS));
  };
}

/** Creates the handler that runs the checks of `doctor` for another host. Queries that arrive during a run share it. */
export function checksResponder(
  { dataDir, runDir }: Directories,
  readRecord: typeof readThisHost = readThisHost,
): () => Promise<object> {
  const admit = rateLimit({ burst: 3, intervalMs: 3_000 });
  let running: Promise<object> | null = null;
  const check = async (): Promise<object> => {
    admit();
    const { examine } = await import('../../../diagnose/doctor/checks.ts');
    const options = { dataDir, runDir, subnetFile: null, environment: process.env, timeoutMs: WORK_MS };
    return { checks: examine(await readRecord(options)) };
  };
  return () => {
    running ??= check().finally(() => {
      running = null;
    });
    return running;
  };
}

async function readThisHost(options: ReadOptions): Promise<HostRecord> {
  const { readHostRecord } = await import('../../../diagnose/doctor/read-host.ts');
  return await readHostRecord(options);
}

export function whyOnHost(
  operation: AgentOperation,
  { node, ...params }: Params<'hostWhy'>,
): Promise<WhyAnswer> {
  const { agent, signal } = operation;
  // If the named host is this one, run `why` directly, so that the rate limit for remote requests does not apply.
  if (memberNamed(operation, node).nodeId === agent.cluster.nodeId) return why(agent, params, signal);
  return diagnose(operation, node, { ...params, method: 'why' });
}

export async function hostChecks(operation: Operation, node: string): Promise<readonly ReportedCheck[]> {
  return (await diagnose(operation, node, { method: 'checks' })).checks;
}

function memberNamed({ replica }: Operation, node: string): Member {
  return orThrow(matchMember([...localState(replica).members.values()], node)).member;
}

async function diagnose<Q extends QueryOf<'why' | 'checks'>>(
  operation: Operation,
  node: string,
  query: Q,
): Promise<ResponseTo<Q['method']>> {
  const { agent, signal } = operation;
  const { nodeId, name } = memberNamed(operation, node);
  const result = await queryHost(agent.cluster, nodeId, query, signal);
  if (result.failure === null) return result.response;
  const { failure, error } = result;
  const there = `"tsflannel ${query.method === 'why' ? 'why' : 'doctor'}" on ${name}`;
  if (failure === 'voters-only') {
    const text = 'Only voters can examine other hosts, and this host is a learner.';
    throw TsflannelError.of('not-a-voter', EXIT.refused, text, `Use a voter, or run ${there}.`);
  }
  if (failure === 'old') {
    const text = `Host ${name} runs an older version, which cannot be examined from another host.`;
    throw TsflannelError.of('not-understood', EXIT.failed, text, `Run ${there}, or upgrade it.`);
  }
  if (failure === 'unreachable' || error === undefined) throw new TsflannelError(notResponding(name));
  throw new TsflannelError({ ...error, text: `${name}: ${error.text}` });
}
