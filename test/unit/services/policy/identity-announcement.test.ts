import { expect, test } from 'vitest';
import { commandVersion } from '../../../../src/cluster/state/command.ts';
import { IDENTITY_ANNOUNCEMENT } from '../../../../src/services/announce/identity-announcement.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { catalogOf, SHOP, shopCluster } from '../../../support/samples/shop.ts';
import { member } from './samples.ts';

test('at feature level 9, the other entries of a label are stored before its port range asks for level 10', () => {
  const { log, apply } = shopCluster(2, 9);
  apply({ kind: 'network-update', id: SHOP, policy: 'enforce' });
  const containers = [member('shop/db', 2, 'api:80, web:8000-8010')];
  const plan = () => IDENTITY_ANNOUNCEMENT.plan(node(1), catalogOf(log.state, containers), log.state);

  expect(plan()).toMatchObject([{ identities: [{ allowFrom: [expect.stringContaining('api:80')] }] }]);
  expect(plan().map(commandVersion)).toEqual([9]);
  for (const proposal of plan()) apply(proposal);
  expect(plan().map(commandVersion)).toEqual([10]);
});
