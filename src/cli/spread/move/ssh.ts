/** Runs commands on another host with the user's own `ssh`, all over one login. */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { Duplex, Writable } from 'node:stream';
import { settlesWithin } from '../../../lib/async/deadline.ts';
import { EXIT, messageOf, TsflannelError } from '../../../lib/errors.ts';
import { shellWord } from '../../../lib/text/shell-word.ts';
import { whyUnavailable } from '../../../linux/tools.ts';
import type { Environment } from '../../options.ts';

const OPTIONS: readonly string[] = [
  // The first session logs in, and the others share its connection. After a loss, the next session logs in again.
  'ControlMaster=auto',
  // The connection is in the background, so it outlasts a Ctrl-C. It closes this many seconds after its last session.
  'ControlPersist=5',
  'ConnectTimeout=15',
  'ServerAliveInterval=10',
  'ServerAliveCountMax=3',
  // The other host may be less trusted than this one.
  'ForwardAgent=no',
  'ForwardX11=no',
  'ClearAllForwardings=yes',
  'RequestTTY=no',
  'RemoteCommand=none',
];
const COMMAND_TIMEOUT_MS = 60_000;
const OUTPUT_BYTES_MAX: number = 1 << 20;
const REASON_LENGTH_MAX = 500;
/** How long to wait, after its stream has ended, for a session to exit and print the reason. */
const EXIT_WAIT_MS = 2_000;

export class Ssh implements Disposable {
  readonly destination: string;
  readonly #environment: Environment;
  readonly #isInteractive: boolean;
  /** The directory of the control socket. It is not in TMPDIR, which may be too long for the path of a socket. */
  readonly #directory = mkdtempSync('/tmp/tsflannel-ssh-');
  readonly #sessions = new Set<ChildProcessWithoutNullStreams>();
  /** The end of what the sessions of `connect` have printed to standard error. */
  #complaint = '';
  #lastEnd: Promise<unknown> = Promise.resolve();

  constructor(destination: string, environment: Environment, isInteractive: boolean) {
    this.destination = destination;
    this.#environment = environment;
    this.#isInteractive = isInteractive;
  }

  /** Starts a command, and returns its input and output as one stream. Destroying the stream ends the session. */
  connect(words: readonly string[]): Duplex {
    const session = this.#start(words.map(shellWord).join(' '));
    const complain = (text: string): void => {
      this.#complaint = (this.#complaint + text).slice(-REASON_LENGTH_MAX);
    };
    this.#complaint = '';
    session.stderr.setEncoding('utf8').on('data', complain);
    session.on('error', (error) => complain(messageOf(whyUnavailable('ssh', error) ?? error)));
    const ended = new Promise((resolve) => session.on('close', resolve));
    this.#lastEnd = ended;
    // Node closes the input of a process that has ended. That must not destroy the stream, whose output may be unread.
    const input = new Writable({
      write: (chunk, _, done) => session.stdin.write(chunk, () => done()),
    }).on('close', () => session.stdin.end());
    const stream = Duplex.from({ readable: session.stdout, writable: input });
    // As with a socket, the end of the output closes the stream. A request on a half-open one would never get a response.
    stream.allowHalfOpen = false;
    return stream.on('close', () => void settlesWithin(ended, EXIT_WAIT_MS).then(() => session.kill()));
  }

  /** Runs a shell command line and returns its output, even if it fails. For information that is optional to a move. */
  async tryRun(line: string): Promise<string> {
    const session = this.#start(line);
    let output = '';
    session.stdout.setEncoding('utf8').on('data', (text: string) => {
      if (output.length < OUTPUT_BYTES_MAX) output += text;
    });
    session.stderr.resume();
    session.stdin.end();
    const ended = new Promise((resolve) => session.on('error', resolve).on('close', resolve));
    if (!(await settlesWithin(ended, COMMAND_TIMEOUT_MS))) session.kill();
    return output;
  }

  /** The error for a stream of `connect` that has failed, with the reason that `ssh` or the command gave. */
  async failure(cause: unknown): Promise<TsflannelError> {
    await settlesWithin(this.#lastEnd, EXIT_WAIT_MS);
    const reason = this.#complaint.trim().split(/\r?\n/).at(-1) || messageOf(cause);
    const text = `Cannot reach Docker on ${this.destination} over SSH: ${reason.replace(/\.$/, '')}.`;
    return TsflannelError.of('move-failed', EXIT.failed, text, this.#adviceFor(reason));
  }

  [Symbol.dispose](): void {
    for (const session of this.#sessions) {
      session.kill();
      for (const stream of [session.stdin, session.stdout, session.stderr]) stream.destroy();
    }
    rmSync(this.#directory, { recursive: true, force: true });
  }

  #adviceFor(reason: string): string {
    if (/Permission denied \(|Too many authentication/.test(reason))
      return 'Under sudo, root often has no key. Log in to this host with "ssh -A", and run the command with "sudo --preserve-env=SSH_AUTH_SOCK". A password works only on a terminal.';
    if (/permission denied/i.test(reason)) return 'Name a user who may run "docker" there without sudo.';
    return `Make sure that "ssh ${this.destination} docker version" works for root on this host.`;
  }

  #start(line: string): ChildProcessWithoutNullStreams {
    const options = [...OPTIONS, `ControlPath=${this.#directory}/control`];
    if (!this.#isInteractive) options.push('BatchMode=yes');
    const args = [...options.flatMap((option) => ['-o', option]), '--', this.destination, line];
    const session = spawn('ssh', args, { env: this.#environment });
    this.#sessions.add(session);
    session.stdin.on('error', () => undefined); // the end of the output reports it
    return session.on('close', () => this.#sessions.delete(session));
  }
}
