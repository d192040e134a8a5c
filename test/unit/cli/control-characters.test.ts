import { expect, test } from 'vitest';
import { Output } from '../../../src/cli/text/output.ts';
import { createLog } from '../../../src/lib/logging/log.ts';
import { useFakeHost } from '../../support/cli-harness.ts';

const host = useFakeHost();
const HOSTILE = 'a\u001b[31m\u009b2J\u202e\u2066\r\u007f\u0007z';
const SHOWN = 'a\\u001b[31m\\u009b2j\\u202e\\u2066\\u000d\\u007f\\u0007z';
/** Control and format characters. Letters beyond ASCII are fine: a stack trace has the path of this folder. */
const RAW = /(?!\n)[\p{C}\p{Zl}\p{Zp}]/u;

test('control characters from a file are escaped in the error, with and without --json', async () => {
  const file = host.file('net.json', JSON.stringify({ Network: '10.5.0.0/16', Backend: { Type: HOSTILE } }));
  const { stderr } = await host.run(['config', 'validate', file, '--log-level', 'debug']);
  expect(stderr).toContain(SHOWN);
  expect(stderr).not.toMatch(RAW);
  const { stdout } = await host.run(['config', 'validate', file, '--json']);
  expect(stdout).not.toMatch(RAW);
  expect(JSON.parse(stdout).error.text).toContain(HOSTILE.toLowerCase());
});

test.each([[[HOSTILE]], [['status', `--${HOSTILE}`]], [['log-level', HOSTILE]], [['names', HOSTILE]]])(
  'control characters in the arguments %j are escaped',
  async (words) => {
    await host.agent({ names: async () => [] });
    const { stdout, stderr } = await host.run(words);
    expect(stdout + stderr).toContain('\\u001b');
    expect(stdout + stderr).not.toMatch(RAW);
  },
);

test("terminal output keeps the program's colours, but no escape sequences from values", () => {
  let written = '';
  const sink = { isTTY: true, write: (text: string) => (written += text) };
  const output = new Output(sink, sink, {}, { json: false, stacks: false });
  output.report({ document: null, text: output.paint.good('\u001b[31mup') });
  expect(written).toBe('\u001b[32m\\u001b[31mup\u001b[0m\n');
});

test.each(['pretty', 'json'] as const)('an event is one printable line in the %s log', (format) => {
  let written = '';
  const log = createLog({ level: 'info', format, colours: false }, { write: (line) => (written += line) });
  log.info('seen', `${HOSTILE}\nforged line`, { name: 'a\u001bb', [HOSTILE]: [HOSTILE] });
  expect(written).toMatch(/^[ -~]+forged line[ -~]+\n$/);
});
