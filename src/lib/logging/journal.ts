/** Priorities for systemd's journal, which removes a prefix such as `<4>` from each line that it reads. */
import { fstatSync } from 'node:fs';
import type { LogLevel } from './log-level.ts';

const PRIORITIES: Readonly<Record<LogLevel, number>> = { error: 3, warn: 4, info: 6, debug: 7 };

/**
 * Whether the stream has the device and inode in `JOURNAL_STREAM`. The variable alone proves nothing: a
 * process inherits it even if its output goes to a file or a pipe.
 */
export function isJournal(
  { fd }: { readonly fd?: number },
  environment: Readonly<Record<string, string | undefined>>,
): boolean {
  const named = environment['JOURNAL_STREAM'];
  if (fd === undefined || named === undefined) return false;
  const { dev, ino } = fstatSync(fd, { bigint: true });
  return named === `${dev}:${ino}`;
}

export function withPriority(level: LogLevel, lines: string): string {
  return lines.replaceAll(/[^\n]+/g, (line) => `<${PRIORITIES[level]}>${line}`);
}
