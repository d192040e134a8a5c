import { expect, test } from 'vitest';
import { differenceError } from '../../../../../src/agent/operations/networks/differences.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';

const WEB = { name: 'web', range: toCidr('10.6.0.0/16'), internal: false };

test('explicit defaults and the order of a list make no difference', () => {
  const present = { ...WEB, policy: 'open', hostAccess: [], allowFrom: ['/a', '/b'] } as const;
  expect(differenceError(present, { ...WEB, egress: 'all', allowFrom: ['/b', '/a'] })).toBeNull();
});

test.each([
  ['--subnet is 10.6.0.0/16, requested 10.7.0.0/16', { range: toCidr('10.7.0.0/16') }, 'rm'],
  ['--internal is false, requested true', { internal: true }, 'rm'],
  ['--host-access is none, requested all', { hostAccess: 'all' }, 'update'],
  ['--share-labels is none, requested a,b', { shareLabels: ['a', 'b'] }, 'update'],
  ['--policy is open, requested audit', { policy: 'audit' }, 'update'],
  ['--allow-from is none, requested /a', { allowFrom: ['/a'] }, 'update'],
  ['--egress is all, requested internet', { egress: 'internet' }, 'update'],
  ['--egress-projects is none, requested wiki', { egressProjects: ['wiki'] }, 'update'],
  ['--allow-to is none, requested 10.0.0.1', { allowTo: ['10.0.0.1'] }, 'update'],
] as const)('reports that %s', (difference, option, command) => {
  expect(differenceError(WEB, { ...WEB, ...option })).toMatchObject({
    text: `Network web already exists, with different settings: ${difference}.`,
    fix: expect.stringContaining(`network ${command} web`),
  });
  expect(differenceError({ ...WEB, ...option }, WEB), 'also if the request omits it').not.toBeNull();
});
