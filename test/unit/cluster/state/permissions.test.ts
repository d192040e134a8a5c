import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { authorize } from '../../../../src/cluster/state/permissions.ts';
import { acquireCommand, joinCommand, node } from '../../../support/samples/cluster-state.ts';
import { command } from '../../../support/samples/state-commands.ts';

const FOR_ITSELF = [
  'acquire',
  'renew',
  'update-attributes',
  'release',
  'set-names',
  'set-labels',
  'change-labels',
  'change-identities',
  'set-publications',
  'assign-addresses',
  'network-confirm-removal',
  'member-update',
  'member-drain',
  'member-remove',
];

it('a voter may propose any command, but not on behalf of another host', async () => {
  await fc.assert(
    fc.property(command, (one) => {
      const refusal = authorize(one, { nodeId: node(9), role: 'voter' });
      expect(refusal?.code).toBe(one.kind === 'set-config' && one.by !== undefined ? 'not-yours' : undefined);
    }),
  );
});

it('a learner may propose commands only for itself', async () => {
  const sender = { nodeId: node(1), role: 'learner' } as const;
  await fc.assert(
    fc.property(command, (one) => {
      const own = FOR_ITSELF.includes(one.kind) && 'nodeId' in one && one.nodeId === sender.nodeId;
      const refusal = authorize(one, sender);
      expect(refusal === null, one.kind).toBe(own);
      if (refusal !== null) expect(refusal.exitCode).toBe(6);
    }),
    { numRuns: 500 },
  );
  expect(authorize(acquireCommand(1), sender)).toBeNull();
  expect(authorize(acquireCommand(2), sender)?.code).toBe('not-yours');
  expect(authorize(joinCommand(1), sender)?.code, 'not even its own join').toBe('not-a-voter');
});
