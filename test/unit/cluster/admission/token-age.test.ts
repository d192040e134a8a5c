/** The estimate of how many CA replacements a token has left, against the CAs that hosts really present. */
import { expect, test } from 'vitest';
import { caDigests } from '../../../../src/cluster/admission/token.ts';
import { outdatedTokens, replacementsLeft } from '../../../../src/cluster/admission/token-age.ts';
import {
  type Authority,
  makeCa,
  succeedCa,
} from '../../../../src/cluster/certificates/certificate-authority.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { tokenOf } from '../../../../src/cluster/state/members/token.ts';
import { cluster, DAY_MS, grant, HOUR_MS } from '../../../support/samples/cluster-state.ts';
import { clusterId } from '../fixtures.ts';

const START_MS = Date.UTC(2027, 0, 1);
const now = { time: toClusterTime(20 * DAY_MS), wallMs: START_MS + 20 * DAY_MS };

/** The CA of each day. It is replaced half a second after midnight. */
const cas: Authority[] = [makeCa(clusterId, 1, START_MS)];
for (let day = 1; day <= 12; day++) {
  const { caCert, caKey } = caOn(day - 1);
  cas.push(succeedCa(caCert, [caKey], START_MS + day * DAY_MS + 500));
}

function caOn(day: number): Authority {
  return cas[day] ?? expect.unreachable();
}

const recordOf = ({ caCert }: Authority) => ({ certificates: caCert, holders: [] });
const tokenAt = (ms: number, ttlMs = 30 * DAY_MS) => tokenOf(grant('group', { ttlMs }), toClusterTime(ms));

test.for([0, 1, 3])('a token of day %i is outdated exactly when its CA has left the chain', (created) => {
  const [digest = ''] = caDigests(caOn(created).caCert);
  for (let day = created; day <= 12; day++) {
    const left = replacementsLeft(recordOf(caOn(day)), tokenAt(created * DAY_MS + HOUR_MS), now);
    expect(left).toBe(Math.max(0, 8 - (day - created)));
    expect(left > 0).toBe(caDigests(caOn(day).caCert).includes(digest));
  }
});

test('a replacement in the same second as the token counts against it', () => {
  expect(replacementsLeft(recordOf(caOn(8)), tokenAt(DAY_MS + 100), now)).toBe(0);
});

test('a clock that was set back outdates no token while the first CA is presented', () => {
  const setBack = { ...now, wallMs: now.wallMs - 100 * DAY_MS };
  expect([0, 7].map((day) => replacementsLeft(recordOf(caOn(day)), tokenAt(0), setBack))).toEqual([8, 1]);
});

test('a CA that was created without the former key outdates all earlier tokens', () => {
  const ca = recordOf(succeedCa(caOn(0).caCert, [], START_MS + DAY_MS));
  expect([HOUR_MS, 2 * DAY_MS].map((ms) => replacementsLeft(ca, tokenAt(ms), now))).toEqual([0, 8]);
});

test('the warning begins three replacements ahead, and ends when the token is revoked or expires', () => {
  const { state } = cluster(1);
  const warningOn = (day: number, token = tokenAt(HOUR_MS)) =>
    outdatedTokens({ ...state, ca: recordOf(caOn(day)), tokens: new Map([[token.id, token]]) }, now)?.text;
  expect(warningOn(4)).toBeUndefined();
  expect(warningOn(5)).toContain('3 more replacements');
  expect(warningOn(8)).toContain('no longer join with token group');
  expect(warningOn(8, { ...tokenAt(HOUR_MS), revoked: true })).toBeUndefined();
  expect(warningOn(8, tokenAt(HOUR_MS, DAY_MS))).toBeUndefined();
});

test('an outdated token does not hide one that follows', () => {
  const tokens = new Map(
    [0, 2, 7].map((day) => [`day-${day}`, { ...tokenAt(day * DAY_MS + HOUR_MS), id: `day-${day}` }]),
  );
  const warning = outdatedTokens({ ...cluster(1).state, ca: recordOf(caOn(8)), tokens }, now);
  expect(warning?.text).toMatch(/no longer join with token day-0,.* day-2\.$/);
});
