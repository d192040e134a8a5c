/** `rejoin`: returns a host that went back to a VM snapshot to its cluster, and starts its agent. */
import { requireNoKubernetes } from '../../cluster/state/leases/node-record.ts';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import type { CommandSpec } from '../command-tree.ts';
import type { Context } from '../context.ts';
import { DEFAULT_WAIT_MS, TIMEOUT } from '../options.ts';
import { stopAgent } from '../start/agent-stop.ts';
import { readContacts } from './join.ts';

export const rejoin: CommandSpec = {
  usage: 'rejoin [addr...]',
  summary: 'return this host to its cluster after a revert to a VM snapshot',
  examples: [
    'tsflannel rejoin              keeps the name and the subnet',
    'tsflannel rejoin 10.0.0.12    if the voters have changed since the snapshot',
  ],
  async run(context, args) {
    const { directories, output } = context;
    requireNoKubernetes(directories.runDir);
    const contacts = args.flatMap(readContacts);
    const timeoutMs = context.timeoutMs(DEFAULT_WAIT_MS);
    const agent = await agentCondition(context);
    // If the user names contacts, rejoin even if this host has a leader: a host that was the sole voter in the VM
    // snapshot leads itself, and may know none of the contacts.
    if (agent === 'working' && contacts.length === 0) {
      const text = 'This host follows the leader of its cluster, and need not rejoin.';
      return output.report({ document: { changed: false }, text });
    }
    const { restartAgent } = await import('../setup/returning-host.ts');
    const recovery = await context.deps.recovery();
    const waitsForVoters = context.flags.get(TIMEOUT) !== undefined;
    const log = await context.log('warn');
    const options = { ...directories, flags: {}, contacts, timeoutMs, waitsForVoters, log };
    await stopAgent(context, { disable: false });
    const rejoined = await recovery.rejoin(options).catch(async (error: unknown) => {
      // The agent is restarted after a failure too, because local containers use its DNS.
      if (agent !== 'stopped')
        await restartAgent(context).catch((cause: unknown) =>
          output.remark(`Cannot start the agent again: ${messageOf(cause)}`),
        );
      throw error;
    });
    await restartAgent(context);
    const kept =
      rejoined.backup === null ? '' : `\nIts previous cluster state is kept in ${rejoined.backup}.`;
    output.report({
      document: { ...rejoined, changed: true },
      text: `${rejoined.node.name} has rejoined cluster ${rejoined.clusterId}, and its agent is running.${kept}`,
    });
  },
};

async function agentCondition(context: Context): Promise<'working' | 'cut-off' | 'stopped'> {
  try {
    const { raft, problems } = await context.ask('status', {});
    const isOutside = problems.some(({ code }) => code === 'history-diverged' || code === 'removed');
    return raft.leader === null || isOutside ? 'cut-off' : 'working';
  } catch (error) {
    if (error instanceof TsflannelError && error.refusal.exitCode === EXIT.noAgent) return 'stopped';
    throw error;
  }
}
