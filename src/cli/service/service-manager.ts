/**
 * Starts and stops the agent through systemd on hosts where it runs as the service. Bypassing systemd would not work: it
 * would restart an agent that `down` has stopped, and `init --detach` could leave two agents.
 */
import { existsSync } from 'node:fs';
import type { Directories } from '../../agent/control/local-api.ts';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import { readFileBounded } from '../../lib/files/atomic-file.ts';
import { runTool } from '../../linux/tools.ts';
import { DEFAULT_DATA_DIR, DEFAULT_RUN_DIR } from '../options.ts';
import { hasRestartPause } from './restart-pause.ts';

const UNIT = 'tsflannel.service';
/** The unit's `EnvironmentFile`. */
export const DEFAULTS_FILE = '/etc/default/tsflannel';
const DEFAULTS_BYTES_MAX = 1 << 20;
/** A directory that exists only where systemd runs, as in sd_booted(3). */
const BOOTED = '/run/systemd/system';

export interface ServiceManager {
  /** Whether systemd runs and has our unit. */
  hasUnit(): Promise<boolean>;
  /** The text of `DEFAULTS_FILE`; empty if it is too long or unreadable. */
  readDefaults(): Promise<string>;
  /** Whether the service starts at boot. */
  isEnabled(): Promise<boolean>;
  enable(): Promise<void>;
  /**
   * Enables and starts the service. Returns when the agent is ready (`Type=notify`). Throws TsflannelError when it does not
   * become ready.
   */
  enableAndStart(): Promise<void>;
  /** Restarts the service if it is running, and returns whether it was. Throws like `enableAndStart`. */
  restartIfRunning(): Promise<boolean>;
  stop(): Promise<void>;
  disableAndStop(): Promise<void>;
  /** Makes systemd read its unit files again. Does nothing where systemd does not run. */
  reload(): Promise<void>;
}

export const systemd: ServiceManager = {
  hasUnit: async () => existsSync(BOOTED) && (await succeeds('cat', UNIT)),
  async readDefaults() {
    const bytes = await readFileBounded(DEFAULTS_FILE, DEFAULTS_BYTES_MAX).catch(() => undefined);
    return Buffer.from(bytes ?? []).toString();
  },
  isEnabled: () => succeeds('is-enabled', UNIT),
  enable: () => change('get enabled', ['enable', UNIT]),
  async enableAndStart() {
    // Stop first: before version 255, systemd delays a start until the restart pause (restart-pause.ts) has ended.
    if (hasRestartPause()) await systemd.stop();
    await change('start', ['enable', '--now', UNIT]);
  },
  async restartIfRunning() {
    if (!existsSync(BOOTED)) return false;
    await change('restart', ['try-restart', UNIT]);
    return await succeeds('is-active', UNIT);
  },
  stop: () => change('stop', ['stop', UNIT]),
  disableAndStop: () => change('stop', ['disable', '--now', UNIT]),
  async reload() {
    if (!existsSync(BOOTED)) return;
    await mustRun(
      ['daemon-reload'],
      'systemd did not reload its unit files',
      'Run "systemctl daemon-reload".',
    );
  },
};

/** Whether systemd manages the agent for these directories: our unit is installed and they are the default ones. */
export async function isService(
  services: ServiceManager,
  { dataDir, runDir }: Directories,
): Promise<boolean> {
  return dataDir === DEFAULT_DATA_DIR && runDir === DEFAULT_RUN_DIR && (await services.hasUnit());
}

function succeeds(...args: readonly string[]): Promise<boolean> {
  return systemctl(...args).then(
    () => true,
    () => false,
  );
}

function change(verb: string, args: readonly string[]): Promise<void> {
  return mustRun(
    args,
    `The service ${UNIT} did not ${verb}`,
    `See "systemctl status ${UNIT}" and "journalctl -u ${UNIT}".`,
  );
}

/** Runs systemctl. If it fails, throws TsflannelError with `failure` and systemctl's message. */
async function mustRun(args: readonly string[], failure: string, fix: string): Promise<void> {
  try {
    await systemctl(...args);
  } catch (cause) {
    const stderr = cause instanceof Error && 'stderr' in cause ? String(cause.stderr).trim() : '';
    const reason = (stderr || messageOf(cause)).replace(/\.?(\n.*)?$/s, '');
    throw TsflannelError.of('service', EXIT.failed, `${failure}: ${reason}.`, fix, { cause });
  }
}

/** Runs systemctl with --quiet, so that stderr holds only the error and no "Created symlink" messages. */
async function systemctl(...args: readonly string[]): Promise<void> {
  await runTool('systemctl', ['--quiet', ...args]);
}
