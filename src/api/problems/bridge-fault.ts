/** The words of `status`, `doctor` and `why` for a bridge that is down or has lost its address. */
import type { BridgeFault, Conclusion } from '../why.ts';
import { cause, type Place, unknown } from './conclusions.ts';
import { commandWord } from './definition.ts';

/** The fault in words, to complete a sentence that starts with the bridge. */
export function bridgeState(fault: BridgeFault): string {
  const addresses = missingAddresses(fault);
  const states = fault.isDown ? ['is down'] : [];
  if (addresses.length > 0)
    states.push(
      `has lost its ${addresses.length === 1 ? 'address' : 'addresses'} ${addresses.join(' and ')}`,
    );
  return states.join(' and ');
}

/**
 * The commands that repair the bridge without a restart of the runtime, which would stop the containers.
 * `host` is left out for this host.
 */
export function bridgeRepair(fault: BridgeFault, host?: string): string {
  const device = commandWord(fault.bridge, 'BRIDGE');
  const commands = missingAddresses(fault).map((address) => `"ip address add ${address} dev ${device}"`);
  if (fault.isDown) commands.unshift(`"ip link set ${device} up"`);
  const where = host === undefined ? '' : ` on ${host}`;
  return `Run ${commands.join(' and ')}${where}. If it happens again, make the network manager ignore ${device}.`;
}

export function brokenBridgeCause({ host, side }: Place, fault: BridgeFault): Conclusion {
  const text = `The bridge ${fault.bridge} on ${host} ${bridgeState(fault)}, so its containers are cut off.`;
  return cause(`no-bridge-${side}`, text, bridgeRepair(fault, host));
}

/**
 * The inconclusive result for two containers on the same broken bridge. They need no gateway to reach each other, but
 * the host's probes need the bridge to test them.
 */
export function brokenBridgeInconclusive(host: string, fault: BridgeFault): Conclusion {
  const text = `The bridge ${fault.bridge} on ${host} ${bridgeState(fault)}, so connections between its containers cannot be tested.`;
  return unknown(text, bridgeRepair(fault, host));
}

function missingAddresses({ missing }: BridgeFault): readonly string[] {
  return missing.map(({ ip, prefixLength }) => `${ip}/${prefixLength}`);
}
