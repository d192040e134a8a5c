/**
 * The log of an agent: structured events on stderr, as JSON or as one readable line each. The name of an event
 * (`event`) is stable; the sentence beside it is for people and may change. Lines are formatted on the main thread,
 * because a worker thread would cost 20 MB. As a safety net, fields that are named like secrets are removed.
 */
import { pino } from 'pino';
import { TsflannelError } from '../errors.ts';
import { printable, printableLines } from '../text/printable.ts';
import { withPriority } from './journal.ts';
import { LOG_LEVELS, type LogFormat, type LogLevel } from './log-level.ts';
import { type LineSink, nonBlockingSink } from './log-sink.ts';

export type LogFields = Readonly<Record<string, unknown>>;

export interface Log {
  error(event: string, text: string, fields?: LogFields): void;
  warn(event: string, text: string, fields?: LogFields): void;
  info(event: string, text: string, fields?: LogFields): void;
  debug(event: string, text: string, fields?: LogFields): void;
}

/** The log of the process, whose level can be changed. Code that only writes to it takes a `Log`. */
export interface ProcessLog extends Log {
  /** The lowest level that is written. It can be changed at any time. */
  level: LogLevel;
  /** When each event was last written as a warning or an error, in `performance.now` time. */
  readonly warnedAtMs: ReadonlyMap<string, number>;
}

interface LogOptions {
  readonly level: LogLevel;
  readonly format: LogFormat;
  readonly colours: boolean;
  /** Whether the stream is the journal's, which takes a priority before each line. */
  readonly isJournal?: boolean;
}

/**
 * Returns a function that logs an error as `event`: a TsflannelError with its own text, any other error with `text` and
 * its stack.
 */
export function reportTo(log: Pick<Log, 'error'>, event: string, text: string): (error: unknown) => void {
  return (error) => {
    if (error instanceof TsflannelError) log.error(event, error.refusal.text, { fix: error.refusal.fix });
    else log.error(event, text, { err: error });
  };
}

const SECRET_FIELDS = ['secret', 'token', 'caKey', 'privateKey', 'key'];

/** Creates the log. Writing never waits for a disk. */
export function createLog(options: LogOptions, stream: LineSink): ProcessLog {
  const sink = nonBlockingSink(stream);
  const warnedAtMs = new Map<string, number>();
  /** The level of the line that pino is writing, which it does synchronously. */
  let lineLevel: LogLevel = 'info';
  const logger = pino(
    {
      level: options.level,
      base: null,
      timestamp: () => `,"time":"${new Date().toISOString()}"`,
      formatters: { level: (label) => ({ level: label }) },
      messageKey: 'text',
      redact: { paths: SECRET_FIELDS.flatMap((name) => [name, `*.${name}`]), remove: true },
    },
    {
      write: (line) => {
        const text = options.format === 'json' ? printableLines(line) : prettyLine(line, options.colours);
        sink.write(options.isJournal ? withPriority(lineLevel, text) : text);
      },
    },
  );
  const write =
    (level: LogLevel) =>
    (event: string, text: string, fields: LogFields = {}): void => {
      const isWarning = level === 'error' || level === 'warn';
      if (isWarning && logger.isLevelEnabled(level)) warnedAtMs.set(event, performance.now());
      lineLevel = level;
      logger[level]({ ...fields, event }, text);
    };
  return {
    warnedAtMs,
    error: write('error'),
    warn: write('warn'),
    info: write('info'),
    debug: write('debug'),
    get level() {
      return LOG_LEVELS.find((level) => level === logger.level) ?? options.level;
    },
    set level(level) {
      logger.level = level;
    },
  };
}

/** The ANSI code for faint text. Not grey, which is the colour of the background in some themes. */
const FAINT = 2;
const COLOURS: Readonly<Record<string, number>> = { error: 31, warn: 33, info: 32, debug: FAINT };

/** Formats a JSON line of pino for people: `21:04:05.123 info  subnet.env is written.  subnet=10.5.42.0/24`. */
function prettyLine(line: string, colours: boolean): string {
  const { time, level, text, event: _, ...fields } = JSON.parse(line);
  const pairs = Object.entries(fields).map(([name, value]) => printable(`${name}=${fieldText(value)}`));
  const head = `${String(time).slice(11, 23)} ${paint(String(level).padEnd(5), COLOURS[level], colours)} ${printable(String(text))}`;
  return `${head}${pairs.length === 0 ? '' : `  ${paint(pairs.join(' '), FAINT, colours)}`}\n`;
}

function fieldText(value: unknown): string {
  return typeof value === 'string' && !/[\s"=]/.test(value) ? value : JSON.stringify(value);
}

function paint(text: string, colour: number | undefined, colours: boolean): string {
  return colours && colour !== undefined ? `\u001b[${colour}m${text}\u001b[0m` : text;
}
