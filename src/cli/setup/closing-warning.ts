/** The last lines of `init`, `join` and `agent`: what does not work yet, or is unsafe, and the command that fixes it. Pure. */
import type { Ready } from '../../agent/control/local-api.ts';
import { problem } from '../../api/problems/catalogue.ts';
import { ENCRYPT } from '../../api/problems/peer-fault.ts';

/** The warnings that end the report; undefined if there are none. */
export function closingWarning(ready: Ready): string | undefined {
  const exposure = ready.isExposed ? `${problem('unencrypted-traffic', {}).text}\n${ENCRYPT}` : null;
  const { failures = [], firewallSteps = [] } = ready;
  const warnings = [
    ...[...failures, ...firewallSteps].map(({ text, fix }) => `${text}\n${fix}`),
    natWarning(ready) ?? exposure ?? [],
  ].flat();
  return warnings.length === 0 ? undefined : warnings.map((text) => `Warning: ${text}`).join('\n\n');
}

function natWarning({ node, network: { Backend: backend, Encryption } }: Ready): string | null {
  if (!node.behindNat || Encryption !== undefined || backend.Type === 'alloc') return null;
  const hasTunnel = backend.Type === 'vxlan' || backend.Fallback !== 'none';
  const unless = hasTunnel ? ` unless UDP port ${backend.Port} is forwarded to it` : '';
  return `This host is behind NAT and the network is not encrypted, so its containers cannot reach those of other sites${unless}.\n${ENCRYPT}`;
}
