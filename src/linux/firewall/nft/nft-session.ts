/**
 * A long-lived `nft --interactive` for reading and writing our own tables. It changes a table in a millisecond, where a new
 * process needs twenty. Foreign rules are never read here: they may be huge, or make nft crash.
 *
 * The session only saves time. A command that does not clearly succeed in it is repeated by a process of its own, whose exit
 * code and message count. That is safe: each of our scripts is one transaction, and a second run changes nothing.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import type { Readable } from 'node:stream';
import { serial } from '../../../lib/async/serial.ts';
import { closeAllOnExec } from '../../syscalls/close-on-exec.ts';
import { toolEnvironment } from '../../tools.ts';
import { type Exec, LIST_TABLES } from '../exec.ts';
import { openPipe } from '../pipes.ts';

/** An invalid nft command that is sent after each real one. nft's error message for it marks the end of the output. */
const END = 'end-of-answer';
/** nft's error message for `END`. A newer nft, such as 1.1.7, says on a line of its own what it expected. */
const END_COMPLAINT = /Error: .*\n(?:(?!.*Error: ).*\n)*end-of-answer\n *\^+\n$/;
/**
 * The prompt that an nft with GNU readline prints even into a pipe. Such an nft echoes its input, and cannot serve a
 * session.
 */
const PROMPT = 'nft> ';
const LIST_TABLES_LINE = LIST_TABLES.slice(1).join(' ');
const TIMEOUT_MS = 5_000;
const REPLY_CHARACTERS_MAX: number = 4 << 20;
/**
 * The process is replaced after this many characters of input, because nft keeps every line in its history, at
 * several bytes a character.
 */
const HISTORY_CHARACTERS_MAX: number = 256 << 10;
/** The longest line. nft's line editor takes a system call for each character, so a new process is faster for a longer script. */
const LINE_CHARACTERS_MAX: number = 32 << 10;
/**
 * The process is replaced after a listing longer than this, because nft keeps about a hundred times the listing's
 * size in memory.
 */
const KEPT_REPLY_CHARACTERS_MAX: number = 64 << 10;

export class NftSession {
  readonly #fallback: Exec;
  readonly #nft: readonly string[];
  readonly #onFailure: (reason: string) => void;
  /** True from the moment that the interactive mode proved unusable until that is reported. */
  #owesReport = false;
  #running: { readonly child: ChildProcess; readonly stdout: Readable } | null = null;
  /** The number of characters that the current process has read. */
  #characters = 0;
  /**
   * Whether the session can be used. False after `close`, and if this nft has no interactive mode or prints
   * prompts into a pipe.
   */
  #isUsable = true;
  readonly #enqueue = serial();

  /** `nft` is the command that starts the tool. `onFailure` is called when the session's process fails. */
  constructor(
    fallback: Exec,
    nft: readonly string[] = ['nft'],
    onFailure: (reason: string) => void = () => undefined,
  ) {
    this.#fallback = fallback;
    this.#nft = nft;
    this.#onFailure = onFailure;
  }

  /** Runs any firewall tool, in the session where that is possible. */
  readonly exec: Exec = async (argv, input) => {
    const line = interactiveLine(argv, input);
    if (line === null) return await this.#fallback(argv, input);
    const stdout = await this.#enqueue(() => this.#run(line)).catch(() => null);
    const hasFailed = stdout === null || !isSuccess(line, stdout);
    if (!hasFailed) return { code: 0, stdout, stderr: '' };
    // An unusable session is reported only after the fallback has run, which throws if nft is not installed at all.
    const result = await this.#fallback(argv, input);
    if (this.#owesReport) this.#onFailure('nft has no usable interactive mode');
    this.#owesReport = false;
    return result;
  };

  close(): void {
    this.#isUsable = false;
    this.#stop();
  }

  async #run(line: string): Promise<string | null> {
    if (this.#characters > HISTORY_CHARACTERS_MAX) this.#stop();
    if (this.#running === null && this.#isUsable) {
      this.#start();
      const isWorking = (await this.#send('')) === '';
      this.#owesReport = !isWorking && this.#isUsable;
      if (!isWorking) this.close();
    }
    if (!this.#isUsable) return null;
    const reply = await this.#send(`${line}\n`);
    if (reply === null && this.#isUsable)
      this.#onFailure('the interactive nft process exited, hung or printed too much');
    if (reply !== null && reply.length > KEPT_REPLY_CHARACTERS_MAX) this.#stop();
    return reply;
  }

  /** Starts the interactive nft. It exits together with this process, because its stdin then closes. */
  #start(): void {
    using output = openPipe('from-tool');
    closeAllOnExec();
    // The shell merges stderr into stdout to keep their order. With HOME=/dev/null, nft writes no history file.
    // Its line editor would print a warning about a TERM that the host does not know.
    const child = spawn('/bin/sh', ['-c', 'exec "$@" --stateless --interactive 2>&1', 'sh', ...this.#nft], {
      stdio: ['pipe', output.toolEnd, 'ignore'],
      env: { ...toolEnvironment(), HOME: '/dev/null', TERM: 'dumb' },
    });
    const forget = (): void => {
      if (this.#running?.child === child) this.#stop();
    };
    child.on('error', forget).on('exit', forget);
    child.stdin?.on('error', forget);
    this.#running = { child, stdout: output.ownEnd.setEncoding('utf8') };
    this.#characters = 0;
  }

  #stop(): void {
    this.#running?.child.kill('SIGKILL');
    this.#running?.stdout.destroy();
    this.#running = null;
  }

  /** Resolves with what nft prints for these lines; with null if it ends, hangs or prints too much. */
  async #send(lines: string): Promise<string | null> {
    if (this.#running === null) return null;
    const { child, stdout } = this.#running;
    const timer = setTimeout(() => this.#stop(), TIMEOUT_MS);
    let text = '';
    try {
      child.stdin?.write(`${lines}${END}\n`);
      for await (const chunk of stdout.iterator({ destroyOnReturn: false })) {
        text += chunk;
        const end = text.endsWith('^\n') ? text.search(END_COMPLAINT) : -1;
        if (end >= 0) return text.slice(0, end);
        if (text.length > REPLY_CHARACTERS_MAX || text.startsWith(PROMPT)) break;
      }
    } catch {
      // The pipe was closed.
    } finally {
      clearTimeout(timer);
      this.#characters += lines.length;
    }
    this.#stop();
    return null;
  }
}

/** Translates a command into one line for the interactive nft; null if the command needs a process of its own. */
function interactiveLine(argv: readonly string[], input = ''): string | null {
  const command = argv.join(' ');
  if (command === `nft ${LIST_TABLES_LINE}`) return LIST_TABLES_LINE;
  const [, listing] = /^nft --stateless (list table \w+ tsflannel[\w-]*)$/.exec(command) ?? [];
  if (listing !== undefined) return listing;
  if (command !== 'nft -f -' || !/^table \w+ tsflannel/.test(input)) return null;
  // One line is one transaction. The line editor may change characters other than printable ASCII.
  const line = input.trim().replace(/\n\s*/g, '; ');
  return line.length <= LINE_CHARACTERS_MAX && /^[ -~]*$/.test(line) ? line : null;
}

/** Whether nft has printed what the command prints when it succeeds. The interactive nft gives no exit codes. */
function isSuccess(line: string, text: string): boolean {
  if (line === LIST_TABLES_LINE && text === '') return true;
  return line.startsWith('list ') ? text.startsWith('table ') && text.endsWith('}\n') : text === '';
}
