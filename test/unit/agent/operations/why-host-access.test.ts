/** What `why` says about the programs of a host without Docker, such as a backup server. */
import { expect, test } from 'vitest';
import { forHost } from '../../../../src/agent/operations/reports/why-named-network.ts';
import { CAUSES } from '../../../../src/api/problems/conclusions.ts';

function conclusion(hostAccess: readonly string[], state: 'open' | 'filtered') {
  const agent = Object({ nodeId: 'id', options: { name: 'backup' }, replica: null });
  const facts = Object({ ip: '10.6.1.2', port: { number: 5432, state } });
  const noBridge = CAUSES.noBridge({ host: 'backup', side: 'here' });
  return forHost(agent, Object({ network: { name: 'shop', hostAccess } }), facts, noBridge);
}

test('without access it names the option', () => {
  expect(conclusion([], 'open').text).toContain('"tsflannel network update shop --host-access=backup"');
});

test('with access the probe decides, and the missing bridge is no fault', () => {
  expect([conclusion(['id'], 'open').kind, conclusion(['id'], 'filtered').kind]).toEqual([
    'works',
    'unknown',
  ]);
});
