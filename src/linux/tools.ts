/** The host's command-line tools, such as nft and systemctl: where they are, how they are started, and why one did not start. */
import { execFile } from 'node:child_process';
import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { promisify } from 'node:util';
import { isSystemError } from '../lib/errors.ts';

/** Where Node looks for a tool if PATH is not set. */
const DEFAULT_PATH = '/usr/bin:/bin';

export interface ToolOptions {
  readonly timeoutMs?: number;
  readonly signal?: AbortSignal | undefined;
}

/** A tool that did not start because it is missing or not executable. */
export class ToolUnavailable extends Error {
  /** The file that is not executable; null if the tool is not installed. */
  readonly file: string | null;

  constructor(tool: string, file: string | null, cause: unknown) {
    super(file === null ? `${tool} is not installed on this host` : `${file} is not executable`, { cause });
    this.file = file;
  }
}

/** The environment of a tool whose output is parsed or quoted, and so must not be translated. */
export function toolEnvironment(): NodeJS.ProcessEnv {
  return { ...process.env, LC_ALL: 'C' };
}

/** Runs a tool without a shell, and resolves with its stdout. Rejects with ToolUnavailable, or with the error of `execFile`. */
export async function runTool(
  tool: string,
  args: readonly string[],
  { timeoutMs, signal }: ToolOptions = {},
): Promise<string> {
  try {
    const options = { env: toolEnvironment(), timeout: timeoutMs, signal };
    return (await promisify(execFile)(tool, args, options)).stdout;
  } catch (error) {
    throw whyUnavailable(tool, error) ?? error;
  }
}

/**
 * Converts an error of `spawn` to ToolUnavailable; null if it has another cause. The error code alone does not tell a
 * missing tool from a non-executable one: both give EACCES if PATH has a directory that this user cannot search.
 */
export function whyUnavailable(tool: string, error: unknown): ToolUnavailable | null {
  if (!isSystemError(error, 'ENOENT', 'ENOTDIR', 'EACCES')) return null;
  const file = findTool(tool, process.env['PATH'] ?? DEFAULT_PATH);
  return file === null || error.code === 'EACCES' ? new ToolUnavailable(tool, file, error) : null;
}

/** The first file of this name in the directories of a PATH, executable or not. */
export function findTool(tool: string, searchPath: string): string | null {
  const candidates = searchPath.split(':').map((directory) => resolve(directory, tool));
  return candidates.find((file) => existsSync(file)) ?? null;
}
