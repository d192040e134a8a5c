/** Runs the command line in this process: words in, what it printed and the exit code out. Nothing real is injected. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { PassThrough } from 'node:stream';
import { beforeEach } from 'vitest';
import type { AgentApi } from '../../src/api/protocol.ts';
import type { CliDeps } from '../../src/cli/context.ts';
import { runCli } from '../../src/cli/run.ts';
import type { ExitCode, UserError } from '../../src/lib/errors.ts';
import { type ServedAgent, serveFakeAgent } from './fakes/fake-agent.ts';
import { noMemoryLimits, noServices, unexpected } from './samples/cli.ts';
import { temporaryDirectory } from './temporary-directory.ts';

export interface CliResult {
  readonly code: ExitCode;
  readonly stdout: string;
  readonly stderr: string;
}

export interface CliOptions extends Partial<CliDeps> {
  readonly environment?: Readonly<Record<string, string>>;
  readonly stdin?: string;
  readonly isTTY?: boolean;
}

/** A command line without the program's name. A text is split at its spaces. */
type Words = string | readonly string[];
const split = (words: Words): readonly string[] => (typeof words === 'string' ? words.split(' ') : words);

export async function cli(words: Words, options: CliOptions = {}): Promise<CliResult> {
  let stdout = '';
  let stderr = '';
  const { environment = {}, isTTY = false, stdin = '', ...deps } = options;
  const code = await runCli(['node', 'tsflannel', ...split(words)], {
    launcher: unexpected,
    teardown: unexpected,
    recovery: unexpected,
    uninstaller: unexpected,
    memoryLimits: noMemoryLimits,
    services: noServices,
    interfaces: async () => ({ links: [], addresses: [] }),
    ...deps,
    terminal: {
      stdin: Object.assign(new PassThrough().end(stdin), { isTTY }),
      stdout: { isTTY, write: (text: string) => (stdout += text) },
      stderr: { isTTY, write: (text: string) => (stderr += text) },
      environment,
    },
  });
  return { code, stdout, stderr };
}

export interface FakeHost {
  /** A path in the host's directory, where `data` and `run` are the data and run directory. */
  path(...names: readonly string[]): string;
  /** Writes a file into the host's directory, and returns its path. */
  file(name: string, content: string | Uint8Array): string;
  /** Starts a fake agent on the host's control socket. */
  agent(overrides?: Partial<AgentApi>): Promise<ServedAgent>;
  run(words: Words, options?: CliOptions): Promise<CliResult>;
  /** Runs a command and returns its standard output. */
  text(words: Words, options?: CliOptions): Promise<string>;
  /** Runs a command with --json and returns its document. */
  json(words: Words, options?: CliOptions): Promise<ReturnType<typeof JSON.parse>>;
  /** Runs a command with --json and returns its refusal. Throws unless it has exited with that refusal's code. */
  refusal(words: Words, options?: CliOptions): Promise<UserError>;
}

/** Gives each test of a file an empty host, so that commands see no file or socket of the real one. */
export function useFakeHost(defaults: CliOptions = {}): FakeHost {
  let directory = '';
  beforeEach(() => {
    directory = temporaryDirectory();
  });
  const path: FakeHost['path'] = (...names) => join(directory, ...names);
  const run: FakeHost['run'] = (words, options = {}) => {
    const environment = {
      TSFLANNEL_DATA_DIR: path('data'),
      TSFLANNEL_RUN_DIR: path('run'),
      TSFLANNEL_SUBNET_FILE: path('subnet.env'),
      DOCKER_HOST: `unix://${path('docker.sock')}`,
      ...defaults.environment,
      ...options.environment,
    };
    return cli(words, { root: path('root'), ...defaults, ...options, environment });
  };
  return {
    path,
    run,
    file(name, content) {
      writeFileSync(path(name), content);
      return path(name);
    },
    agent: (overrides) => serveFakeAgent(path('run'), overrides),
    text: async (words, options) => (await run(words, options)).stdout,
    json: async (words, options) => JSON.parse((await run([...split(words), '--json'], options)).stdout),
    async refusal(words, options) {
      const { code, stdout } = await run([...split(words), '--json'], options);
      const { error } = JSON.parse(stdout);
      if (error?.exitCode !== code) throw new Error(`exit code ${code} with ${stdout}`);
      return error;
    },
  };
}
