import { expect, test } from 'vitest';
import { createLog } from '../../../../src/lib/logging/log.ts';
import type { LogFormat } from '../../../../src/lib/logging/log-level.ts';

function recorder(format: LogFormat) {
  const lines: string[] = [];
  const log = createLog({ format, level: 'info', colours: false }, { write: (line) => lines.push(line) });
  return { log, lines };
}

test('a JSON log line has a stable event name, message, fields, level name and ISO 8601 time', () => {
  const { log, lines } = recorder('json');
  log.warn('lease-renewed', 'lease renewed', { subnet: '10.5.42.0/24' });
  expect(lines).toHaveLength(1);
  const { time, ...entry } = JSON.parse(lines[0] ?? '');
  expect(entry).toEqual({
    level: 'warn',
    event: 'lease-renewed',
    text: 'lease renewed',
    subnet: '10.5.42.0/24',
  });
  expect(new Date(time).toISOString()).toBe(time);
});

test('the pretty log format prints one readable line', () => {
  const { log, lines } = recorder('pretty');
  log.info('lease-acquired', 'lease 10.5.42.0/24 acquired', { previous: null, from: 'host a' });
  expect(lines[0]).toMatch(
    /^\d\d:\d\d:\d\d\.\d{3} info {2}lease 10\.5\.42\.0\/24 acquired {2}previous=null from="host a"\n$/,
  );
});

test('a logged error includes its type, message and stack', () => {
  const { log, lines } = recorder('json');
  log.error('failed', 'it failed', { err: new RangeError('too far') });
  expect(JSON.parse(lines[0] ?? '').err).toMatchObject({ type: 'RangeError', message: 'too far' });
});

test.each(['secret', 'token', 'caKey', 'privateKey', 'key'])('%s is never written to the log', (name) => {
  const { log, lines } = recorder('json');
  log.info('event', 'text', { [name]: 'hidden-1', nested: { [name]: 'hidden-2', shown: 1 } });
  expect(lines[0]).not.toContain('hidden');
  expect(JSON.parse(lines[0] ?? '').nested).toEqual({ shown: 1 });
});

test('a level hides the levels below it, and may be changed at any time', () => {
  const { log, lines } = recorder('json');
  const seen = (): readonly string[] => lines.splice(0).map((line) => JSON.parse(line).event);
  log.debug('a', '');
  log.info('b', '');
  expect([log.level, seen()]).toEqual(['info', ['b']]);
  log.level = 'debug';
  log.debug('c', '');
  expect([log.level, seen()]).toEqual(['debug', ['c']]);
  log.level = 'error';
  log.warn('d', '');
  log.error('e', '');
  expect([log.level, seen()]).toEqual(['error', ['e']]);
});
