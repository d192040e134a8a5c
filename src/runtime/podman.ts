/**
 * Rootful Podman with netavark, by its Docker-compatible socket.
 *
 * That API neither takes nor reports most of Docker's network options, the bridge's name among them. So networks are created
 * in Podman's own format, with Docker's options as labels, from which `describeNetwork` reads them back.
 */

import { randomBytes } from 'node:crypto';
import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { DOCKER_TERMS } from '../api/problems/runtime-terms.ts';
import { systemReason } from '../lib/errors.ts';
import { readFileBounded, writeFileAtomic } from '../lib/files/atomic-file.ts';
import { cidrLast, toCidr } from '../lib/net/cidr.ts';
import { FAMILIES, ipAdd } from '../lib/net/ip.ts';
import { Fields, parseJsonBytes } from '../lib/text/strict-json.ts';
import { type EngineClient, EngineError } from './engine/engine-client.ts';
import { optionalField, section, word } from './engine/engine-fields.ts';
import { DEFAULT_BRIDGE, NETWORK_NAME } from './names.ts';
import type { NetworkDescription, NetworkRequest, Runtime } from './runtime.ts';

const NETWORKS_DIRECTORY = '/etc/containers/networks';
/** Podman's own API, on the same socket. */
const LIBPOD = '/v4.0.0/libpod';
const FILE_BYTES_MAX: number = 1 << 20;
const DEFAULT_NETWORK = 'podman';
const BRIDGE_NAME = 'com.docker.network.bridge.name';
const MTU = 'com.docker.network.driver.mtu';
const INTERNAL_LABEL = 'io.tsflannel.internal';
/**
 * Docker's options for a network that accepts any sender, as every network of netavark does. Only the network
 * `tsflannel` is reported with them, because the firewall rules of named networks ignore these options.
 */
const UNPROTECTED: Readonly<Record<string, string>> = Object.fromEntries(
  FAMILIES.map((family) => [`com.docker.network.bridge.gateway_mode_ipv${family}`, 'nat-unprotected']),
);

interface PodmanNetwork {
  readonly labels: Readonly<Record<string, string>>;
  readonly options: object;
  readonly [field: string]: unknown;
}

export const PODMAN: Runtime = {
  ...DOCKER_TERMS,
  name: 'Podman',
  cli: 'podman',
  unit: 'podman.socket',
  logUnit: 'podman',
  enable: 'systemctl enable --now podman.socket',
  configFile: '/etc/containers/containers.conf',
  oldest: [4, 3],
  // Further pools cover the rest of 10.0.0.0/8, but are used only after the 256 networks of this one.
  addressPools: [toCidr('10.89.0.0/16')],
  startsOnDemand: true,
  // Sockets start before every ordinary service, and so before those of containers.
  bootUnit: 'podman.socket',
  // Filters take Podman's own names, although `died` is then reported as `die`.
  eventNames: ['died', 'remove'],
  // Podman 4.3 has no events for the creation and removal of networks.
  announcesPrune: false,
  announcesStop: false,
  networksDirectory: NETWORKS_DIRECTORY,
  defaultNetwork: DEFAULT_NETWORK,
  hasDnsOnBridges: true,
  transientBridges: () => readBridges(NETWORKS_DIRECTORY),
  createNetwork,
  describeNetwork,
};

async function createNetwork(client: EngineClient, request: NetworkRequest): Promise<void> {
  const backend = await client.get(`${LIBPOD}/info`, parseBackend);
  if (backend !== 'netavark')
    throw new EngineError(
      `its network backend is ${backend}, and tsflannel needs network_backend = "netavark" in containers.conf`,
    );
  const network = podmanNetwork(request, client.version);
  if (request.Name === NETWORK_NAME) await writeNetwork(client, network);
  else await client.post(`${LIBPOD}/networks/create`, network);
}

function parseBackend(info: unknown): string {
  return optionalField(section(new Fields(info), 'host'), 'networkBackend', word) ?? 'cni';
}

/**
 * Creates the network `tsflannel` by writing Podman's file for it. The API refuses a subnet in which the host has an
 * address, and the tunnel device has the subnet's first address.
 */
async function writeNetwork(client: EngineClient, network: PodmanNetwork): Promise<void> {
  const path = join(NETWORKS_DIRECTORY, `${NETWORK_NAME}.json`);
  const id = randomBytes(32).toString('hex');
  const text = `${JSON.stringify({ ...network, id, created: new Date().toISOString() }, null, 2)}\n`;
  await writeFileAtomic(path, text, { mode: 0o644, parentMode: 0o755 }).catch((error: unknown) => {
    throw new EngineError(`cannot write ${path}: ${systemReason(error)}`);
  });
  try {
    await client.get(`/networks/${id}`, () => undefined);
  } catch (error) {
    await rm(path, { force: true });
    if (!(error instanceof EngineError) || error.status !== 404) throw error;
    throw new EngineError(`it does not load ${path}; remove network_config_dir from containers.conf`);
  }
}

/** The bridges of tsflannel's networks in a directory of Podman's. Like Podman, it skips files that cannot be read. */
export async function readBridges(directory: string): Promise<readonly string[]> {
  const readBridge = async (file: string): Promise<string | undefined> => {
    const bytes = (await readFileBounded(join(directory, file), FILE_BYTES_MAX)) ?? new Uint8Array();
    return optionalField(
      section(new Fields(parseJsonBytes(bytes, FILE_BYTES_MAX)), 'labels'),
      BRIDGE_NAME,
      word,
    );
  };
  const files = await readdir(directory).catch(() => []);
  const bridges: (string | undefined)[] = [];
  for (const file of files.filter((name) => name.endsWith('.json')))
    bridges.push(await readBridge(file).catch(() => undefined));
  return bridges.filter((bridge) => bridge !== undefined);
}

/** A network in Podman's format. Pure. */
export function podmanNetwork(request: NetworkRequest, version: string): PodmanNetwork {
  const { Name, Internal = false, EnableIPv6, IPAM, Options, Labels } = request;
  return {
    name: Name,
    driver: 'bridge',
    network_interface: Options[BRIDGE_NAME],
    subnets: IPAM.Config.map(({ Subnet, Gateway, IPRange }) => ({
      subnet: Subnet,
      gateway: Gateway,
      ...(IPRange && { lease_range: { start_ip: ipAdd(Gateway, 1), end_ip: ipAdd(cidrLast(IPRange), -1) } }),
    })),
    ipv6_enabled: EnableIPv6,
    // Netavark turns forwarding off for an internal network, which would cut it off from other hosts. Our firewall closes it.
    internal: false,
    dns_enabled: true,
    labels: { ...Options, ...Labels, ...(Internal && { [INTERNAL_LABEL]: 'true' }) },
    options: {
      mtu: Options[MTU],
      // This keeps an internal network closed while no agent has loaded its rules.
      ...(Internal && Number.parseInt(version, 10) >= 5 && { no_default_route: 'true' }),
    },
    ipam_options: { driver: 'host-local' },
  };
}

function describeNetwork<T extends NetworkDescription>(network: T): T {
  const { name, labels } = network;
  const device = labels[BRIDGE_NAME];
  // Restore the name of Podman's default network. The API reports it as `bridge`, which no podman command accepts.
  if (device === undefined)
    return { ...network, name: name === DEFAULT_BRIDGE ? DEFAULT_NETWORK : name, device: null };
  const options = Object.entries(labels).filter(([key]) => key.startsWith('com.docker.network.'));
  return {
    ...network,
    device,
    options: { ...Object.fromEntries(options), ...(name === NETWORK_NAME && UNPROTECTED) },
    ...(labels[INTERNAL_LABEL] === 'true' && { internal: true }),
  };
}
