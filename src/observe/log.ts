/**
 * The log of an agent: structured events on stderr, as JSON or as one readable line each. The name of an event
 * (`event`) is stable; the sentence beside it is for people and may change. Lines are written in this process, because
 * a worker thread would cost 20 MB. Fields that are named like secrets are removed, as a last guard.
 */
import { pino } from 'pino';
import { TsflannelError } from '../errors.ts';
import { LOG_LEVELS, type LogFormat, type LogLevel } from './log-level.ts';

export type LogFields = Readonly<Record<string, unknown>>;

export interface Log {
  error(event: string, text: string, fields?: LogFields): void;
  warn(event: string, text: string, fields?: LogFields): void;
  info(event: string, text: string, fields?: LogFields): void;
  debug(event: string, text: string, fields?: LogFields): void;
}

/** The log of the process, whose level can be changed. Everything else gets it as a `Log`. */
export interface ProcessLog extends Log {
  /** The lowest level that is written. It can be changed at any time. */
  level: LogLevel;
}

export interface LineSink {
  write(line: string): unknown;
}

export interface LogOptions {
  readonly level: LogLevel;
  readonly format: LogFormat;
  readonly colours: boolean;
}

/** Writes errors into the log as one event: a refusal in its own words, anything else below `text` with its stack. */
export function reportTo(log: Pick<Log, 'error'>, event: string, text: string): (error: unknown) => void {
  return (error) => {
    if (error instanceof TsflannelError) log.error(event, error.refusal.text, { fix: error.refusal.fix });
    else log.error(event, text, { err: error });
  };
}

const SECRET_FIELDS = ['secret', 'token', 'caKey', 'privateKey', 'key'];

/** Creates the log. Writing is synchronous, so that the last line before an exit is not lost. */
export function createLog(options: LogOptions, sink: LineSink): ProcessLog {
  const logger = pino(
    {
      level: options.level,
      base: null,
      timestamp: () => `,"time":"${new Date().toISOString()}"`,
      formatters: { level: (label) => ({ level: label }) },
      messageKey: 'text',
      redact: { paths: SECRET_FIELDS.flatMap((name) => [name, `*.${name}`]), remove: true },
    },
    options.format === 'json' ? sink : prettyStream(sink, options.colours),
  );
  const write =
    (level: LogLevel) =>
    (event: string, text: string, fields: LogFields = {}): void =>
      logger[level]({ ...fields, event }, text);
  return {
    ...{ error: write('error'), warn: write('warn'), info: write('info'), debug: write('debug') },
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
const FIELDS_IN_FRONT: ReadonlySet<string> = new Set(['time', 'level', 'text', 'event']);

function prettyStream(sink: LineSink, colours: boolean): LineSink {
  return { write: (line) => sink.write(prettyLine(line, colours)) };
}

/**
 * Formats a JSON line of the log for people, such as `21:04:05.123 info  subnet.env is written.  subnet=10.5.42.0/24`. A line
 * that is no JSON object stays as it is.
 */
export function prettyLine(line: string, colours: boolean): string {
  const entry = parse(line);
  if (entry === undefined) return line;
  const pairs: string[] = [];
  for (const [name, value] of entry) if (!FIELDS_IN_FRONT.has(name)) pairs.push(`${name}=${shown(value)}`);
  const level = String(entry.get('level'));
  const head = [
    String(entry.get('time')).slice(11, 23),
    paint(level.padEnd(5), COLOURS[level], colours),
    String(entry.get('text')),
  ].join(' ');
  return `${head}${pairs.length === 0 ? '' : `  ${paint(pairs.join(' '), FAINT, colours)}`}\n`;
}

function parse(line: string): Map<string, unknown> | undefined {
  try {
    const value: unknown = JSON.parse(line);
    return typeof value === 'object' && value !== null ? new Map(Object.entries(value)) : undefined;
  } catch {
    return undefined;
  }
}

function shown(value: unknown): string {
  return typeof value === 'string' && !/[\s"=]/.test(value) ? value : JSON.stringify(value);
}

function paint(text: string, colour: number | undefined, colours: boolean): string {
  return colours && colour !== undefined ? `\u001b[${colour}m${text}\u001b[0m` : text;
}
