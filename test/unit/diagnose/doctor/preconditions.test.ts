import { expect, test } from 'vitest';
import { entryOf } from '../../../../src/api/problems/catalogue.ts';
import { checkPreconditions } from '../../../../src/diagnose/doctor/preconditions.ts';

test('each failed precondition is a problem that the catalogue assigns to that check', () => {
  const results = checkPreconditions({
    hasNetworkAdmin: false,
    modules: { vxlan: false, wireguard: false },
    nft: null,
    iptables: null,
    ports: [{ protocol: 'TCP', port: 6473, user: 'agent', isTaken: true }],
    iface: null,
    network: null,
    docker: 'missing',
    nowMs: 0,
    disk: { path: '/var/lib', isWritable: false, freeBytes: 0 },
  });
  const failed = results.filter(({ state }) => state === 'failed');
  expect(failed.map(({ code }) => code)).toEqual(['P01', 'P02', 'P06', 'P10', 'P11']);
  for (const { code, findings } of failed)
    expect(findings.map((finding) => entryOf(finding.code)?.check)).toEqual([code]);
});
