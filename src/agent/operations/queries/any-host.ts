/**
 * Runs `why` and the checks of `doctor` on any host, and serves such requests. Only voters may send them, because the results
 * describe the host's routes, firewall and settings, and `why` connects to a port.
 */
import { TokenBucket } from '../../../../raft/token-bucket.ts';
import { type WhyAnswer, whyAnswer } from '../../../api/answers.ts';
import { type ReportedCheck, reportedCheck } from '../../../api/checks.ts';
import type { Params } from '../../../api/protocol.ts';
import { notResponding } from '../../../cluster/forwarding.ts';
import type { RequestOf } from '../../../cluster/rpc.ts';
import { matchMember } from '../../../cluster/state/member-match.ts';
import { deadline } from '../../../lib/deadline.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../../../lib/errors.ts';
import { list, openObject, type Parser, unlessMalformed } from '../../../lib/strict-json.ts';
import { localState, type Operation, type RunningAgent } from '../operation.ts';
import { why } from '../reports/why.ts';
import { askMember } from './ask-member.ts';
import { withoutControls } from './host-status.ts';
import { rateLimited } from './host-view.ts';

export type DiagnosisQuery = RequestOf<'why' | 'checks'>;

/** How long a host works on a request, and how long the sender waits. */
const WORK_MS = 12_000;
const REQUEST_MS = 14_000;
/** The rate limits for all senders together. Each run starts several processes. */
const WHY_RATE = { burst: 5, intervalMs: 1_000 } as const;
const CHECKS_RATE = { burst: 3, intervalMs: 3_000 } as const;
const CHECKS_MAX = 256;

const checksResponse = openObject({ checks: list(reportedCheck, CHECKS_MAX) });

export class Diagnoses {
  readonly #agent: RunningAgent;
  readonly #directories: { readonly dataDir: string; readonly runDir: string };
  readonly #whys = new TokenBucket(WHY_RATE);
  readonly #checks = new TokenBucket(CHECKS_RATE);
  #checking: Promise<object> | null = null;

  constructor(
    agent: RunningAgent,
    { dataDir, runDir }: { readonly dataDir: string; readonly runDir: string },
  ) {
    this.#agent = agent;
    this.#directories = { dataDir, runDir };
  }

  /** Runs the diagnosis on this host. Throws TsflannelError. */
  async respond(query: DiagnosisQuery): Promise<object> {
    if (query.method === 'checks' && this.#checking !== null) return await this.#checking;
    const bucket = query.method === 'why' ? this.#whys : this.#checks;
    if (!bucket.tryTake(performance.now())) throw new TsflannelError(rateLimited());
    if (query.method === 'why') {
      const { method: _, ...params } = query;
      return await why(this.#agent, params, deadline(WORK_MS));
    }
    this.#checking = this.#check().finally(() => {
      this.#checking = null;
    });
    return await this.#checking;
  }

  async #check(): Promise<object> {
    const { readHostRecord } = await import('../../../diagnose/doctor/read-host.ts');
    const { examine } = await import('../../../diagnose/doctor/checks.ts');
    const options = { subnetFile: null, environment: process.env, timeoutMs: WORK_MS };
    return { checks: examine(await readHostRecord({ ...this.#directories, ...options })) };
  }
}

export function hostWhy(
  operation: Operation,
  { node, ip, from, port }: Params<'hostWhy'>,
): Promise<WhyAnswer> {
  return diagnose(operation, node, { method: 'why', ip, from, ...(port && { port }) }, whyAnswer);
}

export async function hostChecks(operation: Operation, node: string): Promise<readonly ReportedCheck[]> {
  return (await diagnose(operation, node, { method: 'checks' }, checksResponse)).checks;
}

async function diagnose<T>(
  { agent, replica, signal }: Operation,
  node: string,
  query: DiagnosisQuery,
  parse: Parser<T>,
): Promise<T> {
  const found = matchMember([...localState(replica).members.values()], node);
  if (!found.ok) throw new TsflannelError(found.refusal);
  const { replicaId, name } = found.member;
  if (replicaId === replica.id) return parse(await agent.diagnoses.respond(query));
  const command = query.method === 'why' ? 'why' : 'doctor';
  if (!replica.raft.configuration.voters.includes(replica.id))
    throw new TsflannelError(onlyVoters(name, command));
  const response = await askMember(replica, replicaId, query, deadline(REQUEST_MS, signal));
  const result =
    response?.kind === 'host-view' ? unlessMalformed(() => parse(withoutControls(response.view))) : undefined;
  if (result !== undefined) return result;
  throw new TsflannelError(failure(name, command, response?.kind === 'refused' ? response.refusal : null));
}

function onlyVoters(host: string, command: string): UserError {
  const text = 'Only voters can examine other hosts, and this host is a learner.';
  return userError(
    'not-a-voter',
    EXIT.refused,
    text,
    `Use a voter, or run "tsflannel ${command}" on ${host}.`,
  );
}

function failure(host: string, command: string, error: UserError | null): UserError {
  if (error === null || error.code === 'no-answer') return notResponding(host);
  if (error.code !== 'not-understood') return { ...error, text: `${host}: ${error.text}` };
  const text = `Host ${host} runs an older version, which cannot be examined from another host.`;
  return userError(
    'not-understood',
    EXIT.failed,
    text,
    `Run "tsflannel ${command}" on ${host}, or upgrade it.`,
  );
}
