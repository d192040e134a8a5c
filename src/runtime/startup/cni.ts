/**
 * The configuration that puts the pods of a CNI runtime into this host's subnet. It needs only the standard plugins
 * `bridge`, `host-local` and `portmap`. Pure.
 */
import { CNI_BRIDGE, NETWORK_NAME } from '../names.ts';
import { type DockerOptions, subnetsOfOptions } from './options.ts';

/** Where docs/guides/kubernetes.md has users save the configuration. */
export const CNI_CONFIG_PATH = '/etc/cni/net.d/10-tsflannel.conflist';
/** The newest version that the plugins of Ubuntu 22.04 know. Current plugins still accept it. */
const CNI_VERSION = '0.4.0';

export function cniConfig(options: DockerOptions): object {
  const bridge = {
    type: 'bridge',
    bridge: CNI_BRIDGE,
    isDefaultGateway: true,
    // A pod may reach itself through a Service.
    hairpinMode: true,
    // The plugin exempts only the host's subnet. The agent's NAT chain runs first, and exempts the rest of the network.
    ipMasq: options.ipMasq ?? true,
    mtu: Number(options.mtu),
    ipam: { type: 'host-local', ranges: subnetsOfOptions(options).map((subnet) => [{ subnet }]) },
  };
  const portmap = { type: 'portmap', capabilities: { portMappings: true } };
  return { cniVersion: CNI_VERSION, name: NETWORK_NAME, plugins: [bridge, portmap] };
}
