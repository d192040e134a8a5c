/** How a user's network configuration chooses unencrypted traffic, which a default must not override. Pure. */
import type { PathEnd } from '../lib/net/public-path.ts';
import { unwrapConfigMap } from './config-map.ts';
import { FlannelFields, parseJsonText } from './flannel-json.ts';
import type { NetworkConfig, NetworkOptions } from './network-config.ts';

/**
 * `encryption`: the user has named the encryption, or allowed clear text. `backend`: the user has named only a backend,
 * which leaves the encryption to tsflannel, but is recorded in setup.json.
 */
export type TransportChoice = 'encryption' | 'backend';

/**
 * What the options and the file say about how packets travel; null if they leave that to tsflannel. Both must be valid.
 * The parsed configuration cannot tell, because it has all defaults filled in.
 */
export function transportChoice(options: NetworkOptions, fileText: string = '{}'): TransportChoice | null {
  const file = new FlannelFields(parseJsonText(unwrapConfigMap(fileText), 'the file'), 'the file');
  if ((options.encryption ?? file.raw('Encryption')) != null || file.raw('AllowUnencrypted') === true)
    return 'encryption';
  return (options.backend ?? file.raw('Backend')) == null ? null : 'backend';
}

/** A host's addresses in the families of the network, since only those carry container traffic. */
export function inFamiliesOf({ EnableIPv4, EnableIPv6 }: NetworkConfig, host: PathEnd): PathEnd {
  return {
    ...host,
    publicIp: EnableIPv4 ? host.publicIp : null,
    publicIpv6: EnableIPv6 ? host.publicIpv6 : null,
  };
}
