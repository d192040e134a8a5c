/** The options of `spread --all`. */
import { type OptionSpec, switchOption } from '../../options.ts';
import { DATA_FROM } from '../place.ts';

export const ALL: OptionSpec<boolean> = switchOption(
  'all',
  'copy the project, and bring all hosts to the placement over SSH; without a placement, use the last one',
);

export const SSH_USER: OptionSpec<string> = {
  name: 'ssh-user',
  hint: 'USER',
  help: 'with --all, log in as this user, who is root or may use sudo without a password',
  expected: 'the name of a user',
  parse: (text) => (/^\w[\w.@-]{0,254}$/.test(text) ? text : undefined),
};

export const SSH_HOST: OptionSpec<{ readonly host: string; readonly destination: string }> = {
  name: 'ssh-host',
  hint: 'HOST=DESTINATION',
  help: "with --all, reach a host at this destination of SSH, not at its member's address",
  repeatable: true,
  expected: 'a host and a destination of SSH, such as host-b=admin@10.0.0.2 or host-b=ssh://10.0.0.2:2222',
  parse(text) {
    const [, host, rest = ''] = /^([^=]+)=(.+)$/.exec(text) ?? [];
    const destination = DATA_FROM.parse(rest);
    return host === undefined || destination === undefined ? undefined : { host, destination };
  },
};

export const SSH_OPTIONS: readonly OptionSpec<unknown>[] = [SSH_USER, SSH_HOST];
