/**
 * Parsers of users' files take linear time. These lines are far longer than the files' limits, so that a
 * pattern with quadratic backtracking would need many minutes, and no test has to measure a time.
 */
import { expect, test } from 'vitest';
import { parseFlannelDump } from '../../src/cluster/state/leases/flannel-dump.ts';
import { InputError, parseJsonText } from '../../src/config/flannel-json.ts';
import { parseSections } from '../../src/diagnose/host/formats.ts';
import { dockerOptions } from '../../src/runtime/startup/options.ts';
import { parseEnvFile } from '../../src/runtime/startup/subnet-file.ts';

const LENGTH = 1_000_000;
const SPACES = ' '.repeat(LENGTH);

test('subnet.env is refused if a value has a long run of spaces', () => {
  const variables = parseEnvFile(`FLANNEL_SUBNET=10.5.1.1/24${SPACES}x`);
  expect(dockerOptions(variables)).toMatchObject({ refusal: { code: 'invalid-subnet-file' } });
});

test('subnet.env may have long runs of spaces around a value', () => {
  const text = ['', '\n', 'export', 'A', '=', '1', '# one', '\nB', 'x'].join(SPACES);
  expect([...parseEnvFile(text)]).toEqual([['A', '1']]);
});

test("a value in systemd's configuration keeps a long run of spaces", () => {
  expect(parseSections(`[Match]\nName = a${SPACES}b \r\n`).get('Match.Name')).toHaveLength(LENGTH + 2);
});

test.each([' ', '/'])('an etcd dump with a long run of %j is refused', (character) => {
  expect(parseFlannelDump(`a${character.repeat(LENGTH)}"`)).toMatchObject({ ok: false });
});

test('invalid JSON after a long run of spaces is refused', () => {
  expect(() => parseJsonText(`${SPACES}x`, 'The file')).toThrow(InputError);
});
