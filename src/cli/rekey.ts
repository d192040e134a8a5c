/** `rekey`: replaces the WireGuard key of this host while its containers talk. */
import { EXIT } from '../errors.ts';
import type { CommandSpec } from './command-tree.ts';
import { YES } from './options.ts';

export const rekey: CommandSpec = {
  usage: 'rekey',
  summary: 'replace the WireGuard key of this host',
  options: [{ ...YES, help: 'even if the agents of some hosts do not answer' }],
  examples: ['tsflannel rekey'],
  async run(context) {
    const document = await context.ask('rekey', { yes: context.given.isOn(YES) });
    context.output.report({ document, text: `the new public key is ${document.publicKey}` });
    return EXIT.ok;
  },
};
