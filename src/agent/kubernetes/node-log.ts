/** Gives the problems in a node's log the advice that they have in `status`, because a pod's log is read first. */
import { forNodes } from '../../api/problems/node-advice.ts';
import type { LogFields, ProcessLog } from '../../lib/log.ts';

export function withNodeAdvice(log: ProcessLog): ProcessLog {
  function write(level: 'error' | 'warn', event: string, text: string, fields: LogFields = {}): void {
    const { fix } = fields;
    if (typeof fix !== 'string') {
      log[level](event, text, fields);
      return;
    }
    const reworded = forNodes({ code: event, text, fix });
    log[level](event, reworded.text, { ...fields, fix: reworded.fix });
  }
  return {
    error: (...entry) => write('error', ...entry),
    warn: (...entry) => write('warn', ...entry),
    info: (...entry) => log.info(...entry),
    debug: (...entry) => log.debug(...entry),
    get level() {
      return log.level;
    },
    set level(level) {
      log.level = level;
    },
  };
}
