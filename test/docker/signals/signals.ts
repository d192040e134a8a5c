/** Reads what the five signals say about a pair of hosts. */
import type { Status } from '../../../src/api/status.ts';
import { eventually, until } from '../../support/eventually.ts';
import type { Agent } from '../../support/lab/agent.ts';
import type { Pair } from './pair.ts';

/** The exit code of a wait that has timed out. */
const NOT_REACHED = 8;

/** What was reported of an outage: the codes of errors, and the names of alerts. */
export interface Report {
  readonly errors: readonly string[];
  readonly alerts: readonly string[];
}

/** Runs the check of the rolling upgrade. */
export async function passesUpgradeCheck(agent: Agent, timeout: string): Promise<boolean> {
  const { code, stderr } = await agent.cli(['status', '--wait', 'healthy', '--timeout', timeout]);
  if (code !== 0 && code !== NOT_REACHED) throw new Error(`exit ${code}: ${stderr}`);
  return code === 0;
}

/** Call it before the fault. The function that it returns waits until all signals report an outage. */
export function watchSignals({ peer, victim, prometheus }: Pair): () => Promise<Report> {
  const hosts = [victim, peer].map(({ agent }) => ({ agent, logStart: agent.program.stderr.length }));

  const reportOfEitherHost = async (): Promise<readonly string[]> => {
    const gaps: string[] = [];
    for (const { agent, logStart } of hosts) {
      const found = await reportOf(agent, agent.program.stderr.slice(logStart));
      if ('errors' in found) return found.errors;
      gaps.push(`${found.gap} on ${agent.host.name}`);
    }
    throw new Error(gaps.join(', '));
  };

  return async () => {
    // First, because an alert must not depend on somebody running a command.
    const alerts = await eventually('an alert', async () => {
      const names = await prometheus.steadyAlerts();
      return names.length > 0 ? names : undefined;
    });
    return { alerts, errors: await eventually('all signals of one host', reportOfEitherHost) };
  };
}

/** Waits until a logged outage of the path has ended there too. The log would merge it with one that follows at once. */
export async function logsRecovery({ peer, victim }: Pair): Promise<void> {
  for (const { agent } of [peer, victim])
    await until(`${agent.host.name} logs the end of peer-down`, () => {
      const log = agent.program.stderr;
      return log.lastIndexOf('"problem":"peer-down"') >= log.lastIndexOf('"event":"peer-down"');
    });
}

/** The errors of one host, or the first of its signals that misses them. */
async function reportOf(
  agent: Agent,
  log: string,
): Promise<Pick<Report, 'errors'> | { readonly gap: string }> {
  const status = await agent.cli(['status', '--json']);
  if (status.code === 0) return { gap: 'status passes' };

  const { problems }: Status = JSON.parse(status.stdout);
  const causes = problems.filter(({ severity, explainedBy }) => severity === 'error' && !explainedBy);
  const errors = [...new Set(causes.map(({ code }) => code))];
  if (!errors.some((code) => log.includes(`"event":"${code}"`))) return { gap: `the log lacks ${errors}` };

  const [{ results }, isPassed] = await Promise.all([agent.doctor(), passesUpgradeCheck(agent, '2s')]);
  if (!results.some(({ state }) => state === 'failed')) return { gap: 'doctor passes' };
  return isPassed ? { gap: "the upgrade's check passes" } : { errors };
}
