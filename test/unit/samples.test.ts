/** The comparison of the manual's samples with real output, and the form in which the labs find those samples. */
import { expect, test } from 'vitest';
import { codeBlock, readPage, samples } from '../support/manual/manual.ts';
import { expectSample } from '../support/manual/sample.ts';

const SHOWN = 'host-a (4ceace02), 0.8.0\n\n10.5.2.0/24  direct  0.4 ms  1500';

test('a sample matches output with other ids, versions, times and line breaks', () => {
  expectSample('host-a (12345678), 1.10.2\n\n10.5.2.0/24 direct 12.75\n  ms 1500\n', SHOWN);
});

test('a sample matches the output of a release candidate', () => {
  expectSample(SHOWN.replace('0.8.0', '1.0.0-rc.1'), SHOWN);
});

test.each([
  ['another address', SHOWN.replace('10.5.2.0', '10.5.3.0')],
  ['another word', SHOWN.replace('direct', 'vxlan')],
  ['another number', SHOWN.replace('1500', '1450')],
  ['a missing value', SHOWN.replace('0.4 ms', '')],
  ['a line before it', `warning\n${SHOWN}`],
  ['a line after it', `${SHOWN}\nwarning`],
])('a sample does not match output with %s', (_, output) => {
  expect(() => expectSample(output, SHOWN)).toThrow('The manual shows');
});

test('an ellipsis stands for several lines only if it is alone on its line', () => {
  const output = 'first one\ntwo\nthree\nlast\n';
  expectSample(output, 'first …\n…\nlast');
  expect(() => expectSample(output, 'first …\nlast')).toThrow('The manual shows');
});

// docker/packages/getting-started, docker/guides and docker/examples compare all that `samples` finds in these pages.
test.each([
  '../../README.md',
  'compose.md',
  'monitoring.md',
  'networks.md',
  'ports.md',
  'services.md',
  'troubleshooting.md',
])("%s shows output only below a host's prompt, where the labs find it", (page) => {
  const blocks = readPage(page).match(/^```.*?^```$/gms) ?? [];
  expect(blocks.filter((block) => !/^```(sh|yaml|nft|console\n[\w-]+[$#] )/.test(block))).toEqual([]);
  expect(samples(page)).not.toEqual([]);
});

test('Getting started shows output only directly below a step, where its lab finds it', () => {
  const steps = /^```sh host-[^`]+```(\n\n```text\n[^`]+```)?/gm;
  const otherBlocks = readPage('../getting-started.md')
    .replaceAll(steps, '')
    .match(/^```.*?^```$/gms);
  const installation = codeBlock('../../README.md', 'release-in-container.sh').replace(' you@host-c', '');
  expect(otherBlocks).toEqual([`\`\`\`sh\n${installation}\`\`\``]);
});
