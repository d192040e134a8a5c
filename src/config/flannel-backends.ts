/** Which of flannel's backends encrypt, which ones tsflannel lacks, and what takes their place. Pure. */

/**
 * For each backend that tsflannel lacks, the nearest one that it has. Includes the cloud backends that later
 * versions of flannel have dropped.
 */
const NEAREST_BACKENDS: ReadonlyMap<string, 'vxlan' | 'wireguard'> = new Map([
  ['udp', 'vxlan'],
  ['ipip', 'vxlan'],
  ['ipsec', 'wireguard'],
  ['extension', 'wireguard'],
  ['tencent-vpc', 'vxlan'],
  ['ali-vpc', 'vxlan'],
  ['aws-vpc', 'vxlan'],
  ['gce', 'vxlan'],
]);

export function isUnsupportedBackend(type: string): boolean {
  return NEAREST_BACKENDS.has(type);
}

/**
 * Whether a backend of flannel may encrypt. `extension` may, because it runs the user's commands, with which
 * k3s sets up WireGuard or Tailscale.
 */
export function mayEncrypt(type: string): boolean {
  return type === 'wireguard' || NEAREST_BACKENDS.get(type) === 'wireguard';
}

/**
 * The `Backend` setting to use in place of one of flannel's backends: the same type, or the nearest supported
 * one.
 */
export function backendSetting(type: string): string {
  return `"Backend": {"Type": "${NEAREST_BACKENDS.get(type) ?? type}"}`;
}

/** Extra advice for a user who migrates from this backend of flannel. Empty, or begins with a space. */
export function backendCaveat(type: string): string {
  if (type === 'ipsec')
    return " WireGuard keeps the traffic encrypted. Reboot each host afterwards, because flannel's IPsec policies would block it.";
  if (type === 'extension') return ' If its commands encrypt nothing, vxlan will do instead.';
  return '';
}
