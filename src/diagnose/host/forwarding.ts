/**
 * Finds where IP forwarding is off. Probes do not notice that, because they end at the host. In IPv4 the kernel
 * uses the setting of the interface on which a packet arrives, so the uplink below a tunnel needs no forwarding.
 * Pure.
 */
import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { FORWARDING, forwardingKey, sysctlName } from '../../linux/proc/sysctl.ts';
import { type HostNeeds, ipv4Ifaces } from './host-needs.ts';
import type { HostSettings } from './host-settings.ts';

type SysctlValues = HostSettings['sysctls'];

/** The sysctls that are 0 on the interfaces where the cluster's IPv4 packets arrive. */
export function blockingSysctls(sysctls: SysctlValues, needs: HostNeeds): readonly string[] {
  const { ipv4, peerIfaces = [], bridges = [] } = needs;
  return ipv4 ? [...peerIfaces, ...bridges].map(forwardingKey).filter((key) => sysctls[key] === '0') : [];
}

/** Reports forwarding that is off as one problem, about the sysctl that matters most. */
export function checkForwarding(sysctls: SysctlValues, needs: HostNeeds): readonly Problem[] {
  const isOff = (key: string): boolean => sysctls[key] === '0';
  const ofHost = [...(needs.ipv4 ? [FORWARDING[4]] : []), ...(needs.ipv6 ? [FORWARDING[6]] : [])].filter(
    isOff,
  );
  const blocking = blockingSysctls(sysctls, needs);
  const unused = ipv4Ifaces(needs).map(forwardingKey).filter(isOff);
  const [key] = [...ofHost, ...blocking, ...unused];
  if (key === undefined) return [];

  const hasContainers = (needs.bridges ?? []).length > 0;
  const cutsOff = hasContainers && (blocking.length > 0 || ofHost.includes(FORWARDING[6]));
  return [problem('forwarding-off', { sysctl: sysctlName(key), cutsOff })];
}
