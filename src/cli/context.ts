/**
 * What every command works with: the options that the user gave, where to print, the agent of this host, and what main
 * injects. Whatever takes time to load is loaded when a command first uses it.
 */
import type { Readable } from 'node:stream';
import type { LocalRead } from '../control/answers.ts';
import type { Directories, Launcher, Recovery, Teardown } from '../control/local-api.ts';
import type { Answer, MethodName, Params } from '../control/protocol.ts';
import type { ProcessLog } from '../observe/log.ts';
import type { LogLevel } from '../observe/log-level.ts';
import { duration } from './format.ts';
import {
  DATA_DIR,
  DEFAULT_DATA_DIR,
  DEFAULT_RUN_DIR,
  DEFAULT_TIMEOUT_MS,
  type Environment,
  type GivenOptions,
  LOG_FORMAT,
  LOG_LEVEL,
  type OptionHelp,
  RUN_DIR,
  TIMEOUT,
} from './options.ts';
import { hasColours, type Output, type Sink } from './output.ts';
import type { ServiceManager } from './service-manager.ts';

export interface Terminal {
  readonly stdin: Readable & { readonly isTTY?: boolean | undefined };
  readonly stdout: Sink;
  readonly stderr: Sink;
  readonly environment: Environment;
}

/** The dependencies that main injects. The daemon is loaded only by the commands that need it. */
export interface CliDeps {
  readonly launcher: () => Promise<Launcher>;
  readonly teardown: Teardown;
  readonly recovery: () => Promise<Recovery>;
  /** A terminal for tests; the default is the process's own. */
  readonly terminal?: Terminal;
  /** A service manager for tests; the default is systemd. */
  readonly services?: ServiceManager;
}

export interface ContextParts {
  readonly given: GivenOptions;
  readonly output: Output;
  readonly terminal: Terminal;
  readonly services: ServiceManager;
  readonly deps: CliDeps;
  /** The words after the name of the program. */
  readonly argv: readonly string[];
  /** The options of all commands. To load them takes a while. */
  readonly allOptions: () => Promise<readonly OptionHelp[]>;
}

/** The age from which this host's state is reported as stale. Heartbeats keep a connected host well below it. */
const STALE_MS_MIN = 3_000;

export class Context {
  readonly given: GivenOptions;
  readonly output: Output;
  readonly terminal: Terminal;
  readonly services: ServiceManager;
  readonly deps: CliDeps;
  readonly argv: readonly string[];
  readonly allOptions: () => Promise<readonly OptionHelp[]>;

  constructor(parts: ContextParts) {
    this.given = parts.given;
    this.output = parts.output;
    this.terminal = parts.terminal;
    this.services = parts.services;
    this.deps = parts.deps;
    this.argv = parts.argv;
    this.allOptions = parts.allOptions;
  }

  get directories(): Directories {
    return {
      dataDir: this.given.get(DATA_DIR) ?? DEFAULT_DATA_DIR,
      runDir: this.given.get(RUN_DIR) ?? DEFAULT_RUN_DIR,
    };
  }

  timeoutMs(byDefault: number = DEFAULT_TIMEOUT_MS): number {
    return this.given.get(TIMEOUT) ?? byDefault;
  }

  /** Asks the agent of this host. Throws TsflannelError: exit 5 without an agent, 8 without an answer. */
  async ask<M extends MethodName>(
    method: M,
    params: Params<M>,
    timeoutMs: number = this.timeoutMs(),
  ): Promise<Answer<M>> {
    const { call } = await import('../control/client.ts');
    return await call(this.directories.runDir, method, params, { timeoutMs });
  }

  /** Prints what the agent read from the state of this host, and says so when that state is old. */
  reportLocal<T>({ data, staleMs }: LocalRead<T>, textOf: (data: T) => string): void {
    this.output.report({ document: data, text: textOf(data) });
    if (staleMs >= STALE_MS_MIN)
      this.output.remark(
        `This host has no contact with a leader; it shows what it knew ${duration(staleMs)} ago.`,
      );
  }

  /** A log on standard error. */
  async log(byDefault: LogLevel = 'info'): Promise<ProcessLog> {
    const { createLog } = await import('../observe/log.ts');
    const { stderr, environment } = this.terminal;
    const format = this.given.get(LOG_FORMAT) ?? (stderr.isTTY === true ? 'pretty' : 'json');
    const level = this.given.get(LOG_LEVEL) ?? byDefault;
    return createLog({ level, format, colours: hasColours(stderr, environment) }, stderr);
  }
}
