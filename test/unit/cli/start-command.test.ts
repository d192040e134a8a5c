/** The command that messages advise for starting a member's agent. */
import { expect, test } from 'vitest';
import { Context } from '../../../src/cli/context.ts';
import { Flags } from '../../../src/cli/options.ts';
import { startCommand } from '../../../src/cli/start/start-command.ts';
import { noServices } from '../../support/samples/cli.ts';

test.each([
  ['an enabled service', true, true, {}, 'systemctl start tsflannel'],
  ['a disabled service', true, false, {}, 'systemctl enable --now tsflannel'],
  ['no service', false, false, {}, 'tsflannel agent --detach'],
  ['another data directory', true, false, { TSFLANNEL_DATA_DIR: '/data' }, 'tsflannel agent --detach'],
])('a host with %s', async (_, hasUnit, isEnabled, environment, expected) => {
  const services = { ...noServices, hasUnit: async () => hasUnit, isEnabled: async () => isEnabled };
  const parts = { flags: new Flags({}, environment), terminal: { environment }, deps: { services } };
  expect(await startCommand(new Context(parts as Context))).toBe(expected);
});
