/** What a started agent reports to the command line, and a host without systemd. */

import type { InitReady, Ready } from '../../../src/agent/control/local-api.ts';
import type { ServiceManager } from '../../../src/cli/service/service-manager.ts';
import { parseNetworkConfig } from '../../../src/config/network-config.ts';
import { toCidr } from '../../../src/lib/net/cidr.ts';
import { toIp } from '../../../src/lib/net/ip.ts';

/** Stands in for a dependency that the command under test must not use. */
export async function unexpected(): Promise<never> {
  throw new Error('the command used a dependency that it should not need');
}

export const noServices: ServiceManager = {
  hasUnit: async () => false,
  readDefaults: async () => '',
  isEnabled: unexpected,
  enable: unexpected,
  enableAndStart: unexpected,
  stop: unexpected,
  restartIfRunning: unexpected,
  disableAndStop: unexpected,
  reload: unexpected,
};

/** A well-formed token. */
export const token: string = `tsf1.0123456789.${'d'.repeat(43)}.${'s'.repeat(43)}`;

export const ready: Ready = {
  clusterId: '5f0c',
  node: {
    id: 'a'.repeat(32),
    name: 'host-a',
    publicIp: toIp('192.168.19.120'),
    publicIpv6: null,
    iface: 'enp0s3',
  },
  lease: {
    subnet: toCidr('10.2.99.0/24'),
    ipv6Subnet: null,
    mtu: 1450,
    expiresAt: '2026-11-23T10:00:00.000Z',
  },
  network: configOf('{"Network":"10.2.0.0/16","SubnetLen":24,"Backend":{"Type":"vxlan"}}'),
  previousSubnets: [],
  subnetFile: '/run/flannel/subnet.env',
};

export const initReady: InitReady = {
  ...ready,
  token: 'tsf1.0123456789.digest.secret',
  joinCommand: 'tsflannel join tsf1.0123456789.digest.secret 192.168.19.120',
};

export function configOf(text: string): Ready['network'] {
  const result = parseNetworkConfig(text);
  if (!result.ok) throw new Error(result.refusal.text);
  return result.config;
}

/** The real limits would slow down every later test in the same process. */
export const noMemoryLimits = async () => ({ onStart: () => undefined, onReady: () => undefined });
