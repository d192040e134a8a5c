/** What `network create` and `update` check, add and say about restrictions. */

import { expect, test } from 'vitest';
import { exceptionError, reopeningNotices } from '../../../../../src/agent/operations/networks/egress.ts';
import {
  changedRestrictions,
  restrictionNotices,
} from '../../../../../src/agent/operations/networks/restrictions.ts';
import type { Restrictions } from '../../../../../src/config/restrictions.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { errorWith } from '../../../../support/expect-errors.ts';

const SHOP = {
  id: '0123456789',
  name: 'shop',
  range: toCidr('10.6.0.0/16'),
  internal: false,
  removingOn: [],
};
const FOR_ALL = ['192.168.1.5'];
const FOR_WIKI = ['wiki=192.168.1.5'];

test.each<[Restrictions, Restrictions, Restrictions]>([
  [{ policy: 'open', egress: 'all', allowFrom: [] }, {}, {}],
  [{ policy: 'open' }, { policy: 'audit' }, { policy: 'open' }],
  [{ allowFrom: ['/a', '/b'] }, { allowFrom: ['/b', '/a'] }, {}],
  [{ allowFrom: ['/a'] }, { allowFrom: ['/a', '/b'] }, { allowFrom: ['/a'] }],
  [{ egress: 'internet' }, {}, { egress: 'internet' }],
  [{ egress: 'audit' }, {}, { egress: 'audit', egressProjects: [] }],
  [{ egress: 'audit' }, { egressProjects: ['wiki'] }, { egress: 'audit' }],
  [{ egress: 'audit', egressProjects: ['wiki'] }, {}, { egress: 'audit', egressProjects: ['wiki'] }],
])('requesting %j of a network with %j changes %j', (wanted, before, changes) => {
  expect(changedRestrictions(wanted, before)).toEqual(changes);
});

test.each<[Restrictions, Restrictions, boolean]>([
  [{ allowTo: FOR_WIKI }, {}, true],
  [{ policy: 'audit' }, { policy: 'enforce', allowTo: FOR_WIKI }, true],
  [{ allowTo: FOR_ALL }, {}, false],
  [{ allowTo: FOR_WIKI }, { policy: 'enforce' }, false],
  [{ policy: 'enforce' }, { policy: 'audit', allowTo: FOR_WIKI }, false],
  [{ egress: 'internet' }, { policy: 'audit', allowTo: FOR_WIKI }, false],
])('changing %j of a network with %j needs --policy enforce: %s', (changes, before, isRejected) => {
  const error = errorWith('usage', 2, 'single projects (wiki)', '--policy enforce');
  expect(exceptionError('shop', changes, before)).toEqual(isRejected ? error : null);
});

test.each<[Restrictions, readonly string[]]>([
  [{}, []],
  [{ allowFrom: ['*/*'] }, ['--allow-from has no effect']],
  [{ policy: 'audit', allowFrom: ['/proxy'] }, []],
  [{ allowTo: FOR_ALL }, ['--allow-to has no effect']],
  [{ egressProjects: ['wiki'] }, ['--egress-projects has no effect']],
  [{ egress: 'internet', allowTo: FOR_ALL, egressProjects: ['wiki'] }, []],
  [{ egress: 'audit', egressProjects: [] }, []],
  [{ egress: 'audit', egressProjects: ['wiki'] }, ['records only IPv4']],
  [{ egress: 'internet', allowTo: FOR_WIKI, policy: 'audit' }, ['can forge an address']],
  [{ egress: 'internet', allowTo: FOR_WIKI, policy: 'enforce' }, []],
])('a network with %j has the notices %j', (restrictions, phrases) => {
  const notices = restrictionNotices({ ...SHOP, ...restrictions }, []);
  expect(notices).toEqual(phrases.map((phrase) => expect.stringContaining(phrase)));
});

test.each([
  ['internet', 'audit', 1],
  ['internet', 'all', 0],
  ['all', 'audit', 0],
] as const)('changing --egress from %s to %s gives %i warnings that the LAN is open', (from, to, count) => {
  expect(reopeningNotices({ ...SHOP, egress: from }, { egress: to })).toHaveLength(count);
});
