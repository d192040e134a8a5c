import { expect, test } from 'vitest';
import { expiringToken } from '../../../../src/cluster/absence/token-expiry.ts';
import { toClusterTime } from '../../../../src/cluster/state/leases/lease.ts';
import { cluster, DAY_MS, grant, joinCommand } from '../../../support/samples/cluster-state.ts';

function group(ttlDays: number, hosts = 1) {
  const log = cluster(1, {
    featureLevel: 11,
    token: grant('t1', { ttlMs: ttlDays * DAY_MS, ephemeral: true }),
  });
  if (hosts > 0) log.expect('joined', joinCommand(2));
  const warningOn = (day: number) => expiringToken(log.state, toClusterTime(day * DAY_MS))?.text;
  return { log, warningOn };
}

test.each([
  [60, 53, '7 days'],
  [4, 3, '24 h'],
])('a token for %i days is reported from day %i on', (ttlDays, day, left) => {
  const { warningOn } = group(ttlDays);
  expect(warningOn(day - 0.5)).toBeUndefined();
  expect(warningOn(day)).toContain(`t1, expires in ${left}`);
  expect(warningOn(ttlDays)).toContain('has expired');
});

test('a group without hosts is warned only until its token has expired', () => {
  const { warningOn } = group(30, 0);
  expect([warningOn(29), warningOn(30)]).toEqual([expect.stringContaining('t1'), undefined]);
});

test('a later token ends the warning only if it is ephemeral and not revoked', () => {
  const { log, warningOn } = group(30);
  const time = toClusterTime(0);
  const ttlMs = 60 * DAY_MS;
  log.apply({ kind: 'token-create', time, token: grant('ordinary', { ttlMs }) });
  log.apply({ kind: 'token-create', time, token: grant('next', { ttlMs, ephemeral: true }) });
  expect(warningOn(29)).toBeUndefined();
  log.apply({ kind: 'token-revoke', time, tokenId: 'next' });
  expect(warningOn(29)).toContain('t1');
});
