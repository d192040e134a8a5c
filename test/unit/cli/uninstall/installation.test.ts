import { expect, test } from 'vitest';
import { hostUninstaller } from '../../../../src/cli/uninstall/host-uninstaller.ts';
import {
  installationAt,
  type ProgramPlace,
  programStays,
} from '../../../../src/cli/uninstall/installation.ts';

const at = (directory: string, more: Partial<ProgramPlace> = {}) =>
  installationAt({ directory, node: '/usr/bin/node', isRelease: false, hasPackagedUnit: false, ...more });

test.each(['/usr/local', '/var/apps'])(
  "the installer's program below %s leaves no step to the user",
  (prefix) => {
    const installation = at(`${prefix}/lib/tsflannel/1.2.0-0123456789ab`, { isRelease: true });
    expect(installation).toMatchObject({ kind: 'archive', prefix });
    expect(programStays(installation)).toEqual([]);
  },
);

test.each<[string, Partial<ProgramPlace>]>([
  ['/home/me/tsflannel', {}],
  ['/home/me/lib/tsflannel/1.2', {}],
  ['/root/tsflannel', { isRelease: true }],
  ['/my apps/lib/tsflannel/1.2.0-0123456789ab', { isRelease: true }],
  ['/srv/app/node_modules/tsflannel', {}],
])('a program in %s is left alone', (directory, more) => {
  expect(programStays(at(directory, more))).toEqual([expect.stringContaining(`${directory} stays`)]);
});

test('the clone that the tests run from is no installation that could be removed', () => {
  expect(hostUninstaller().installation.kind).not.toBe('archive');
});

test("the container image has the Debian package's program, but not its unit", () => {
  expect(at('/usr/lib/tsflannel').kind).toBe('image');
  expect(programStays(at('/usr/lib/tsflannel', { hasPackagedUnit: true }))).toEqual([
    expect.stringContaining('"apt purge tsflannel"'),
  ]);
});

test.each([
  ['/usr', ''],
  ['/usr/local', ' --prefix /usr/local'],
  ["/home/o'neil/.npm", " --prefix '/home/o'\\''neil/.npm'"],
])("npm's command finds a package below %s", (prefix, option) => {
  expect(programStays(at(`${prefix}/lib/node_modules/tsflannel`))).toEqual([
    expect.stringContaining(`"npm uninstall -g tsflannel${option}"`),
  ]);
});
