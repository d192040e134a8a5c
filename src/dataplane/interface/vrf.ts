/**
 * Tells which interfaces are in a VRF. The agent cannot use such interfaces, because its sockets and routes are in
 * the default VRF. Pure.
 */
import type { Link } from '../../lib/net/link.ts';

export const LEAVE_VRF =
  'Take the interface out of the VRF, or use --iface to select one outside it that reaches the other hosts.';

/** The name of the VRF that an interface is in, or that it is itself; null for the default VRF. */
export function vrfOf(link: Link, links: readonly Link[]): string | null {
  const master = links.find(({ index }) => index === link.master);
  return [link, master].find((one) => one?.kind === 'vrf')?.name ?? null;
}

/** A sentence that names the first of `candidates` that is in a VRF; null if none is. */
export function inVrfText(candidates: readonly Link[], links: readonly Link[]): string | null {
  for (const link of candidates) {
    const vrf = vrfOf(link, links);
    if (vrf === null) continue;
    const place = link.kind === 'vrf' ? 'is a VRF' : `is in the VRF ${vrf}`;
    return `Interface ${link.name} ${place}, but tsflannel works only in the default VRF.`;
  }
  return null;
}
