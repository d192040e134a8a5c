/** `agent` runs the agent of a host that is a member; `log-level` and `rekey` change the running agent. */
import { type Address, parseAddress } from '../../config/user-input.ts';
import { LOG_LEVELS, type LogLevel } from '../../lib/log-level.ts';
import type { CommandSpec } from '../command-tree.ts';
import { type OptionSpec, YES } from '../options.ts';
import { AGENT_OPTIONS, DETACH, readyReport, startAgent } from '../start/agent-start.ts';
import { usageError } from '../usage-errors.ts';

const CONTACT: OptionSpec<Address> = {
  name: 'contact',
  hint: 'ADDR',
  help: 'address of a member to contact if addresses have changed; repeatable',
  repeatable: true,
  expected: 'an address (IP, IP:PORT or [IPv6]:PORT; ports from 1 to 65535)',
  parse: parseAddress,
};

export const agent: CommandSpec = {
  usage: 'agent',
  summary: 'run the agent on a host that is already a member',
  options: [DETACH, CONTACT, ...AGENT_OPTIONS],
  async run(context) {
    const contacts = context.flags.all(CONTACT) ?? [];
    return await startAgent(context, {
      launch: (launcher, options) => launcher.agent({ ...options, contacts }),
      report: readyReport,
      background: context.flags.isOn(DETACH),
      becomesService: false,
    });
  },
};

export const logLevel: CommandSpec = {
  usage: 'log-level [level]',
  summary: "show or change the agent's log level: error, warn, info or debug",
  examples: ['tsflannel log-level', 'tsflannel log-level debug    until the agent is restarted'],
  async run(context, [word]) {
    const answer = await context.ask('logLevel', { level: word === undefined ? null : parseLevel(word) });
    context.output.report({ document: answer, text: answer.level });
  },
};

function parseLevel(word: string): LogLevel {
  const level = LOG_LEVELS.find((one) => one === word);
  if (level !== undefined) return level;
  throw usageError(
    `"${word}" is not one of ${LOG_LEVELS.join(', ')}.`,
    'Use one of these, or omit it to show the current level.',
  );
}

export const rekey: CommandSpec = {
  usage: 'rekey',
  summary: 'replace the WireGuard key of this host',
  options: [{ ...YES, help: 'even if some agents are unreachable' }],
  examples: ['tsflannel rekey'],
  async run(context) {
    const document = await context.ask('rekey', { yes: context.flags.isOn(YES) });
    context.output.report({ document, text: `the new public key is ${document.publicKey}` });
  },
};
