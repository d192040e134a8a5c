import { expect, test } from 'vitest';
import { agentPortConflict } from '../../../../src/agent/membership/host-conflicts.ts';
import { configOf } from '../../../support/samples/cluster-state.ts';

test.each([
  [{}, 8472, 'VXLAN'],
  [{ Backend: { Type: 'vxlan', Port: 4789 } }, 4789, 'VXLAN'],
  [{ Backend: { Type: 'wireguard' } }, 51820, 'WireGuard'],
  [{ Backend: { Type: 'vxlan', Port: 4789 } }, 8472, undefined],
  [{ Backend: { Type: 'alloc' } }, 8472, undefined],
])('with %j, the tunnel that needs the agent port %i is %s', (keys, port, tunnel) => {
  const config = configOf(JSON.stringify({ Network: '10.5.0.0/16', ...keys }));
  expect(agentPortConflict(config, port)?.text.match(/for (\w+)\.$/)?.[1]).toBe(tunnel);
});
