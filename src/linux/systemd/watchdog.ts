/**
 * Has systemd restart an agent whose event loop has frozen. The keep-alives come from a plain timer, and never
 * depend on the disk or on other hosts, whose faults a restart would not fix.
 *
 * The unit has AGENT_WATCHDOG_SEC instead of WatchdogSec, and the agent turns the watchdog on. So it stays off under a
 * unit that lacks the variable, whose default signal would dump a core with keys in it.
 */
import { notifySystemd } from './sd-notify.ts';

const KEEP_ALIVES_PER_LIMIT = 6;
const LIMIT_SECONDS = { min: 1, max: 86_400 };

/**
 * Sends keep-alives until the process ends. An administrator's WatchdogSec, which systemd passes as
 * WATCHDOG_USEC, takes precedence. `onError` gets an invalid limit, or the first failure to reach systemd.
 */
export function startWatchdog(environment: NodeJS.ProcessEnv, onError: (error: unknown) => void): void {
  const { NOTIFY_SOCKET, WATCHDOG_USEC, AGENT_WATCHDOG_SEC = '0' } = environment;
  const seconds = Number(WATCHDOG_USEC) / 1e6 || Number(AGENT_WATCHDOG_SEC);
  if (!NOTIFY_SOCKET || seconds === 0) return;
  if (!(seconds > 0)) {
    onError(
      new Error(`AGENT_WATCHDOG_SEC is "${AGENT_WATCHDOG_SEC}". Set it to a number of seconds, or to 0.`),
    );
    return;
  }
  const limitMs = Math.round(1_000 * Math.min(Math.max(seconds, LIMIT_SECONDS.min), LIMIT_SECONDS.max));
  let hasFailed = false;
  const keepAlive = (): void => {
    try {
      // Do not wait: a stalled systemd must not block the agent. Any message may be lost, so each repeats the timeout.
      notifySystemd(`WATCHDOG_USEC=${limitMs * 1_000}\nWATCHDOG=1`, NOTIFY_SOCKET, { waits: false });
    } catch (error) {
      if (!hasFailed) onError(error);
      hasFailed = true;
    }
  };
  keepAlive();
  setInterval(keepAlive, limitMs / KEEP_ALIVES_PER_LIMIT).unref();
}
