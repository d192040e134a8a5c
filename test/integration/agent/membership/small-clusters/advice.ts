/** What a machine's `status` advises first, read as a user reads it. */
import { expect } from 'vitest';
import { shownProblems } from '../../../../../src/api/problems/explain.ts';
import type { Problem } from '../../../../../src/api/status.ts';
import { evaluateAgent } from '../../../../../src/diagnose/doctor/checks/cluster.ts';
import type { HostRecord } from '../../../../../src/diagnose/doctor/host-record.ts';
import { readAgent } from '../../../../../src/diagnose/doctor/read-agent.ts';
import { readMembership } from '../../../../../src/diagnose/doctor/read-disk.ts';
import type { Machine } from './machine.ts';

export interface Advice extends Pick<Problem, 'code' | 'text' | 'fix'> {
  readonly machine: Machine;
  /** The command with which the advice begins, and the name of its host or `here`; null if it begins otherwise. */
  readonly first: { readonly command: string; readonly on: string } | null;
}

const FIRST_COMMAND = /^Run (?:the )?"([^"]+)" (?:line )?(?:on ([\w.-]*\w)|(here))/;

export function adviceIn(
  machine: Machine,
  { code, text, fix }: Pick<Problem, 'code' | 'text' | 'fix'>,
): Advice {
  const [, command, on, here] = FIRST_COMMAND.exec(fix) ?? [];
  return {
    machine,
    code,
    text,
    fix,
    first: command === undefined ? null : { command, on: on ?? here ?? '' },
  };
}

/** Of the first error that `status` shows; null if it shows none. */
export async function statusAdvice(machine: Machine): Promise<Advice | null> {
  if (machine.isRunning) return firstError(machine, machine.report.problems);
  if (machine.isMarked) return adviceIn(machine, await machine.host.error('status'));
  return machine.error && adviceIn(machine, machine.error);
}

/** The same for `doctor`, without its checks of the kernel and the firewall, which read the real machine. */
export async function doctorAdvice(machine: Machine): Promise<Advice | null> {
  const { dataDir, runDir, system } = machine.host;
  const agent = await readAgent({ dataDir, runDir, timeoutMs: 60_000, openKernel: system.openKernel });
  if (agent.state === 'running') return firstError(machine, agent.status.problems);
  const { record: membership } = await readMembership(dataDir);
  const findings = evaluateAgent({ agent, membership, runDir } as HostRecord);
  expect(findings).toBeInstanceOf(Array);
  return firstError(machine, findings as readonly Problem[]);
}

function firstError(machine: Machine, problems: readonly Problem[]): Advice | null {
  const first = shownProblems(problems).find(({ severity }) => severity === 'error');
  return first === undefined ? null : adviceIn(machine, first);
}
