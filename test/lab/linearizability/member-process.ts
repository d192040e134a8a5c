/** The process of one member: sends it numbered requests and signals, and tells how it ended. */
import { type ChildProcess, spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import type { Numbered, Request } from '../../support/linearizability/protocol.ts';

const STDERR_LINES_MAX = 40;

export class MemberProcess {
  /** Resolves when the process has ended, for whatever reason. */
  readonly exited: Promise<void>;
  readonly #child: ChildProcess;
  /** The callbacks that wait for an answer, by the number of the query. */
  readonly #waiting = new Map<number, (body: unknown) => void>();
  readonly #stderr: string[] = [];
  #number = 0;
  #isKilled = false;
  #isGone = false;

  constructor(argv: readonly string[]) {
    const [program = '', ...args] = argv;
    this.#child = spawn(program, args, { stdio: 'pipe' });
    const { stdin, stdout, stderr } = this.#child;
    // The member's process may be killed while a query is being written.
    stdin?.on('error', () => undefined);
    if (stdout !== null) createInterface({ input: stdout }).on('line', (line) => this.#answered(line));
    if (stderr !== null)
      createInterface({ input: stderr }).on('line', (line) => {
        this.#stderr.push(line);
        if (this.#stderr.length > STDERR_LINES_MAX) this.#stderr.shift();
      });
    this.exited = new Promise((resolve) => {
      this.#child.once('close', () => {
        this.#isGone = true;
        for (const settle of this.#waiting.values()) settle(null);
        this.#waiting.clear();
        resolve();
      });
    });
  }

  get isGone(): boolean {
    return this.#isGone;
  }

  /** The last lines on stderr if the process ended without being killed; otherwise null. */
  get failure(): string | null {
    return this.#isGone && !this.#isKilled ? this.#stderr.join('\n') || 'it ended without a word' : null;
  }

  /** Sends a request. Returns null if the process ends or the time is up first; the request may still take effect. */
  ask<T>(body: Request, timeoutMs: number): Promise<T | null> {
    return new Promise((resolve) => {
      if (this.#isGone) {
        resolve(null);
        return;
      }
      const number = this.#number++;
      const settle = (answer: unknown): void => {
        clearTimeout(timer);
        this.#waiting.delete(number);
        resolve(answer as T | null);
      };
      const timer = setTimeout(() => settle(null), timeoutMs);
      this.#waiting.set(number, settle);
      const line: Numbered<Request> = { number, body };
      this.#child.stdin?.write(`${JSON.stringify(line)}\n`);
    });
  }

  pause(): void {
    this.#child.kill('SIGSTOP');
  }

  resume(): void {
    this.#child.kill('SIGCONT');
  }

  /** Kills the process, even a stopped one. */
  async kill(): Promise<void> {
    this.#isKilled = true;
    this.#child.kill('SIGKILL');
    await this.exited;
  }

  #answered(line: string): void {
    const { number, body }: Numbered<unknown> = JSON.parse(line);
    this.#waiting.get(number)?.(body);
  }
}
