/** The methods of the control socket that every agent has, wherever its leases come from. */
import type { AgentApi, Answer } from '../../api/protocol.ts';
import type { ProcessLog } from '../../lib/logging/log.ts';
import type { LogLevel } from '../../lib/logging/log-level.ts';
import { programVersion } from '../../lib/program/version.ts';
import type { RunningAgent } from './operation.ts';
import { listRoutes } from './reports/network-state.ts';

export type HostAgent = Pick<RunningAgent, 'network' | 'log' | 'stop'>;

export function hostApi(
  agent: HostAgent,
  dataDir?: string,
): Pick<AgentApi, 'version' | 'routes' | 'logLevel' | 'resync' | 'shutdown'> {
  const { network } = agent;
  return {
    version: async () => ({ version: programVersion(), pid: process.pid, ...(dataDir && { dataDir }) }),
    routes: () => listRoutes(network),
    logLevel: async ({ level }) => setLogLevel(agent.log, level),
    resync: async () => {
      await network.resync();
      return {};
    },
    shutdown: async () => {
      stopAfterAnswer(agent);
      return {};
    },
  };
}

export function stopAfterAnswer(agent: HostAgent): void {
  setImmediate(() => {
    agent.stop().catch((error: unknown) => {
      agent.log.error('stop-failed', 'The agent did not stop cleanly.', { err: error });
    });
  });
}

/** Sets the log level unless `level` is null, and returns the level in force. */
function setLogLevel(log: ProcessLog, level: LogLevel | null): Answer<'logLevel'> {
  if (level === null) return { level: log.level };
  if (level === log.level) return { level, changed: false };
  // The change is logged at whichever of the old and new level still shows it.
  const isQuiet = level === 'error' || level === 'warn';
  const tell = (): void => log.info('log-level-changed', `The log level is now ${level}.`, { level });
  if (isQuiet) tell();
  log.level = level;
  if (!isQuiet) tell();
  return { level, changed: true };
}
