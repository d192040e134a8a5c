/** Reaches the other hosts of `spread --all` over the user's SSH, with one login for each. */
import type { Member } from '../../../api/answers.ts';
import { EXIT, TsflannelError } from '../../../lib/errors.ts';
import { shellWord } from '../../../lib/text/shell-word.ts';
import type { Context } from '../../context.ts';
import { WORKER_VARIABLE } from '../../options.ts';
import { usageError } from '../../usage-errors.ts';
import { type Exit, reasonOf } from '../host/session.ts';
import { KEY_ADVICE, LOGIN_REFUSED, Ssh } from '../host/ssh.ts';
import { DATA_FROM } from '../place.ts';
import { parseAssignments } from '../project/placement.ts';
import { connect } from './channel.ts';
import { SSH_HOST, SSH_USER } from './options.ts';
import type { Host } from './protocol.ts';
import { onHost } from './texts.ts';

/** The PATH of a login or of sudo may lack the program, whose place the unit of an installation knows. */
const WORKER_SCRIPT: string = [
  "bin=$(grep -so '/[A-Za-z0-9_./-]*/lib/tsflannel/[0-9][^/]*/bin' /etc/systemd/system/tsflannel.service | head -n 1)",
  `export PATH="$PATH:/usr/local/bin:/snap/bin\${bin:+:$bin}" ${WORKER_VARIABLE}=1`,
  'exec tsflannel spread',
].join('; ');
const AS_ROOT = `exec $([ "$(id -u)" = 0 ] || echo sudo -n -H) sh -c ${shellWord(WORKER_SCRIPT)}`;
const NOT_FOUND = 127;

/** The step to take if a login has not started `spread`. */
function startAdvice({ code, complaint }: Exit): string {
  if (/\bsudo/.test(complaint))
    return `Add --${SSH_USER.name} with root, or with a user who may use sudo without a password.`;
  return code === NOT_FOUND
    ? 'Link the program into /usr/local/bin there.'
    : 'Correct this, then repeat the command.';
}

export class Logins implements Disposable {
  readonly #context: Context;
  readonly #members: readonly Member[];
  readonly #given: ReadonlyMap<string, string>;
  readonly #connections = new Map<string, Ssh>();

  /** Throws TsflannelError if `--ssh-host` names no member. */
  constructor(context: Context, members: readonly Member[]) {
    this.#context = context;
    this.#members = members;
    const given = context.flags.all(SSH_HOST) ?? [];
    this.#given = new Map(
      given.map(({ host, destination }) => [parseAssignments([host], members)[0]?.host ?? host, destination]),
    );
  }

  /** The user's options, for a command that is printed. */
  get words(): readonly string[] {
    const { flags } = this.#context;
    return [SSH_USER, SSH_HOST].flatMap(({ name }) =>
      (flags.texts(name) ?? []).flatMap((text) => [`--${name}`, text]),
    );
  }

  /** The connection to the host of `--data-from`; undefined without that option. */
  oldHost(): Ssh | undefined {
    const typed = this.#context.flags.get(DATA_FROM);
    if (typed === undefined) return undefined;
    // A member's bare name, as advice prints it, is reached in the same way as that member.
    const member = this.#members.find(({ name }) => name === typed);
    return this.#ssh(member === undefined ? typed : this.#destinationOf(member));
  }

  /** Logs in, and starts `spread` as root. `isDown` says that the cluster does not reach the member either. */
  async open(member: Member, isDown: boolean): Promise<Host> {
    const { name } = member;
    const ssh = this.#ssh(this.#destinationOf(member));
    const failed = (text: string, fix: string): TsflannelError =>
      TsflannelError.of('deploy-failed', EXIT.failed, text, fix);
    const session = await ssh.startUnwatched(AS_ROOT).catch((error: unknown) => {
      if (!(error instanceof TsflannelError)) throw error;
      const text = onHost(name, error.refusal.text.replace('reach Docker on', 'reach'));
      if (LOGIN_REFUSED.test(text))
        throw failed(text, `${KEY_ADVICE} For another user, add --${SSH_USER.name}.`);
      throw failed(
        text,
        isDown
          ? `Start ${name}. If it will not return, run "tsflannel member rm ${name}", and give a placement without it.`
          : `Make sure that "ssh ${ssh.destination}" works for root on this host, or add --${SSH_HOST.name} ${name}=DESTINATION.`,
      );
    });
    const otherVersion = (): TsflannelError =>
      TsflannelError.of(
        'cannot-spread',
        EXIT.conflict,
        'Its version of tsflannel cannot take part in this "spread --all".',
        'Upgrade all hosts to the same version, or run "tsflannel spread" on each.',
      );
    const failure = (exit: Exit, hasStarted: boolean): TsflannelError => {
      if (hasStarted || ssh.isLost(exit))
        return failed('The connection was lost, or its "spread" has ended.', 'Repeat the command.');
      if (exit.code === EXIT.usage) return otherVersion();
      return failed(`Cannot run tsflannel as root: ${reasonOf(exit)}.`, startAdvice(exit));
    };
    return connect(session, {
      remark: (text) => this.#context.output.remark(onHost(name, text)),
      failure,
      otherVersion,
    });
  }

  [Symbol.dispose](): void {
    for (const ssh of this.#connections.values()) ssh[Symbol.dispose]();
  }

  #destinationOf({ name, publicIp, publicIpv6 }: Member): string {
    const { flags } = this.#context;
    const given = this.#given.get(name);
    if (given !== undefined) return given;
    // The destination of `--data-from` serves for its host's `spread` too, which saves a second login. That user needs
    // no sudo, though, so `--ssh-user` comes first.
    const user = flags.get(SSH_USER);
    const dataFrom = flags.get(DATA_FROM) ?? name;
    const typedHost = dataFrom.replace(/^ssh:\/\/(?:.*@)?\[?(.*?)\]?(?::\d+)?$/, '$1').replace(/.*@/, '');
    const isSameUser = user === undefined || dataFrom.replace('ssh://', '').startsWith(`${user}@`);
    if (dataFrom !== name && isSameUser && [name, publicIp, publicIpv6].includes(typedHost)) return dataFrom;
    const address = publicIp ?? publicIpv6;
    if (!address)
      throw usageError(`The address of ${name} is not known.`, `Add --${SSH_HOST.name} ${name}=DESTINATION.`);
    return user === undefined ? address : `${user}@${address}`;
  }

  #ssh(destination: string): Ssh {
    const { terminal, isInteractive } = this.#context;
    return this.#connections.getOrInsertComputed(
      destination,
      () => new Ssh(destination, terminal.environment, isInteractive),
    );
  }
}
