/**
 * Parses a dump of the keys that flannel keeps in etcd for one network: the output of `etcdctl get --prefix`, plain or
 * with `--write-out=json`. The result is the network configuration as text and the hosts with their subnets;
 * `flannelHostsError` checks that these fit together. Pure; the dump is untrusted input.
 */
import {
  backendCaveat,
  backendSetting,
  isUnsupportedBackend,
  mayEncrypt,
} from '../../../config/flannel-backends.ts';
import { FlannelFields, InputError, parseJsonText } from '../../../config/flannel-json.ts';
import { FLANNEL_HOSTS_MAX, VNI_MAX, VNI_MIN } from '../../../config/limits.ts';
import { EXIT, TsflannelError, type UserError } from '../../../lib/errors.ts';
import { type Cidr, cidrOf } from '../../../lib/net/cidr.ts';
import { type Family, type Ip, ipBits, ipFamily, parseIp } from '../../../lib/net/ip.ts';
import { parseMac } from '../../../lib/net/mac.ts';
import { isWireguardKey } from '../../../lib/net/wireguard-key.ts';
import { accepts, array, boolean, openObject, optional, string } from '../../../lib/text/strict-json.ts';
import { type FlannelHost, unusableDump } from './flannel-host.ts';
import type { VxlanData, WireguardData } from './lease.ts';

export type FlannelDump =
  ({ readonly ok: true } & FlannelNetwork) | { readonly ok: false; readonly refusal: UserError };

interface FlannelNetwork {
  readonly config: string;
  /** The type of the configuration's backend. */
  readonly backend: string;
  readonly hosts: readonly FlannelHost[];
}

interface Entry {
  readonly key: string;
  readonly value: string;
}

export function parseFlannelDump(text: string): FlannelDump {
  try {
    return { ok: true, ...read(text.trimStart().startsWith('{') ? jsonEntries(text) : plainEntries(text)) };
  } catch (error) {
    if (!(error instanceof TsflannelError)) throw error;
    return { ok: false, refusal: error.refusal };
  }
}

function notADump(text: string): TsflannelError {
  const fix =
    'Create the dump with "etcdctl get --prefix /coreos.com/network", or with the prefix that flanneld uses.';
  return TsflannelError.of('not-a-flannel-dump', EXIT.usage, text, fix);
}

function read(entries: readonly Entry[]): FlannelNetwork {
  const configs = entries.filter(({ key }) => key.endsWith(CONFIG));
  const [config, other] = configs;
  if (config === undefined) throw notADump('The etcd dump has no key that ends in /config.');
  if (other !== undefined)
    throw notADump(`The etcd dump has two networks, ${shown(config.key)} and ${shown(other.key)}.`);
  const prefix = config.key.slice(0, -CONFIG.length);
  const leases = entries.filter(({ key }) => key.startsWith(`${prefix}${SUBNETS}`));
  if (leases.length > FLANNEL_HOSTS_MAX)
    throw notADump(`The etcd dump has ${leases.length} leases, and the limit is ${FLANNEL_HOSTS_MAX}.`);
  const explicit = withBackend(config, leases);
  return { config: explicit.value, backend: readBackend(explicit), hosts: leases.map(readHost) };
}

/**
 * The configuration with a `Backend`, because tsflannel would read a missing one as host-gw. flannel's default is vxlan
 * from 0.29 on, and udp before, whose leases name no backend. So the leases decide. Without leases no host has to stay
 * reachable, and vxlan is right for both: it is also the nearest backend to udp.
 */
function withBackend({ key, value }: Entry, leases: readonly Entry[]): Entry {
  if (readValue(key, value, (fields) => fields.raw('Backend')) !== undefined) return { key, value };
  const types = leases.map((lease) =>
    readValue(lease.key, lease.value, (fields) => fields.text('BackendType', '')),
  );
  const isVxlan = types.length === 0 || types.includes('vxlan');
  const Backend = { Type: isVxlan ? 'vxlan' : (types.find((type) => type !== '') ?? 'udp') };
  return { key, value: JSON.stringify(Object.assign({}, parseJson(value, key), { Backend })) };
}

const CONFIG = '/config';
const SUBNETS = '/subnets/';
/**
 * Matches a line that is an etcd key. Values are JSON and may span several lines, but no such line looks like a key.
 */
const KEY_LINE = /^[^\s"{}[\]/]*\/[^\s"{}[\]]+$/;

function plainEntries(text: string): readonly Entry[] {
  const entries: { key: string; value: string }[] = [];
  const lines = text.split(/[\r\n]/).map((line) => line.trimEnd());
  for (const line of lines.filter((each) => each !== '')) {
    const last = entries.at(-1);
    if (KEY_LINE.test(line)) entries.push({ key: line, value: '' });
    else if (last !== undefined) last.value += `${line}\n`;
    else throw notADump(`The etcd dump begins with ${shown(line)}, which is not a key.`);
  }
  return entries;
}

/** The JSON that etcdctl prints. Keys and values are in base64, and an empty value is left out. */
const etcdAnswer = openObject({
  kvs: array(openObject({ key: string, value: optional(string) })),
  more: optional(boolean),
});

function jsonEntries(text: string): readonly Entry[] {
  const document = parseJson(text, 'The etcd dump');
  if (!accepts(etcdAnswer, document))
    throw notADump('The etcd dump is JSON, but has no list "kvs" of keys and values.');
  if (document.more === true)
    throw notADump('The etcd dump is truncated: it contains fewer keys than etcd reported.');
  return document.kvs.map(({ key, value = '' }) => ({ key: base64(key), value: base64(value) }));
}

function base64(text: string): string {
  if (!/^[A-Za-z0-9+/]*={0,2}$/.test(text))
    throw notADump('The etcd dump has a key or a value that is not base64.');
  return Buffer.from(text, 'base64').toString('utf8');
}

/** The flannel backends that can be taken over: their hosts stay reachable while others migrate to tsflannel. */
const BACKENDS: readonly string[] = ['vxlan', 'host-gw', 'wireguard', 'alloc'];

/** The type of flannel's backend. Throws unless it can be taken over. The rest of the configuration is checked later. */
function readBackend({ key, value }: Entry): string {
  const type = readValue(key, value, (fields) =>
    new FlannelFields(fields.raw('Backend'), 'Backend').text('Type', '').toLowerCase(),
  );
  if (type === 'wireguard' && readValue(key, value, hasTwoTunnels))
    throw new TsflannelError(
      unusableDump(
        'This flannel network uses a separate WireGuard tunnel for each ' +
          'address family, but tsflannel uses one for both.',
        `Add "Mode": "ipv4" to the Backend of ${key} in etcd, restart each flanneld, and create a new dump.`,
      ),
    );
  if (BACKENDS.includes(type)) return type;
  if (!isUnsupportedBackend(type))
    throw new TsflannelError(
      unusableDump(
        `The flannel network has the unknown backend type ${shown(type)}.`,
        `Set the type that flanneld runs with in ${key} in etcd, and create a new dump.`,
      ),
    );
  throw new TsflannelError(
    unusableDump(
      `The flannel network uses the backend ${type}, which is not supported.`,
      `Set the nearest one, ${backendSetting(type)}, in ${key} in etcd, restart each flanneld, and create a new dump.${backendCaveat(type)}`,
    ),
  );
}

function hasTwoTunnels(config: FlannelFields): boolean {
  const mode = new FlannelFields(config.raw('Backend'), 'Backend').text('Mode', 'separate');
  return mode === 'separate' && config.boolean('EnableIPv4', true) && config.boolean('EnableIPv6', false);
}

/**
 * Matches the last part of a lease's etcd key: `10.5.72.0-24`, or with IPv6 `10.5.72.0-24&fd00:0:0:72::-64`. In a
 * network without IPv4 the IPv4 part is `0.0.0.0-0`.
 */
const SUBNET_KEY = /^([\d.]+)-(\d{1,2})(?:&([\da-f:.]+)-(\d{1,3}))?$/i;

function readHost({ key, value }: Entry): FlannelHost {
  const name = key.slice(key.lastIndexOf('/') + 1);
  const [, base = '', length = '', base6, length6 = ''] = SUBNET_KEY.exec(name) ?? [];
  const subnet = length === '0' ? null : subnetIn(4, base, length);
  const ipv6Subnet = base6 === undefined ? null : subnetIn(6, base6, length6);
  if (subnet === undefined || ipv6Subnet === undefined)
    throw notADump(`The key ${shown(key)} does not contain a subnet.`);
  return readValue(key, value, (fields) => {
    const backend = fields.text('BackendType', '');
    // An empty backend is accepted: it marks a flannel reservation, whose value holds only an address.
    if (backend !== '' && !BACKENDS.includes(backend))
      throw new TsflannelError(
        unusableDump(
          `The lease ${name} uses the flannel backend ${backend} and cannot be imported.`,
          "Restart flanneld on its host with the network's backend and create a new dump, or " +
            'remove the key from the dump if the host no longer exists.' +
            (mayEncrypt(backend)
              ? " Its traffic is then encrypted only if the network's backend is wireguard."
              : ''),
        ),
      );
    return {
      subnet,
      ipv6Subnet,
      publicIp: address(fields, 'PublicIP', 4),
      publicIpv6: address(fields, 'PublicIPv6', 6),
      backendData: device(fields.raw('BackendData')),
      backendV6Data: device(fields.raw('BackendV6Data')),
      ...(backend === 'wireguard' && { wireguard: wireguardKey(fields) }),
    };
  });
}

/** Parses the value of an etcd key as a JSON object, and passes its fields to `read`. */
function readValue<T>(key: string, value: string, read: (fields: FlannelFields) => T): T {
  const what = `The value of ${shown(key)}`;
  try {
    return read(new FlannelFields(parseJson(value, what), 'it'));
  } catch (error) {
    if (!(error instanceof InputError)) throw error;
    throw notADump(`${what} is invalid: ${error.message}.`);
  }
}

function subnetIn(family: Family, base: string, length: string): Cidr | undefined {
  const ip = parseIp(base);
  if (ip === undefined || ipFamily(ip) !== family || Number(length) > ipBits(family)) return undefined;
  return cidrOf(ip, Number(length));
}

/** The address of a host; null if it has none, for which flannel writes null, `0.0.0.0` or `::`. */
function address(fields: FlannelFields, name: string, family: Family): Ip | null {
  const text = fields.text(name, '');
  const ip = parseIp(text);
  if (text !== '' && (ip === undefined || ipFamily(ip) !== family))
    throw new InputError(`${name} is not an IPv${family} address`);
  return ip === undefined || ip === '0.0.0.0' || ip === '::' ? null : ip;
}

/** The VNI and MAC of a host's vxlan device, from flannel's BackendData; null for other backends. */
function device(value: unknown): VxlanData | null {
  if (value === undefined || value === null) return null;
  const data = new FlannelFields(value, 'BackendData');
  const mac = parseMac(data.text('VtepMAC', ''));
  const vni = data.integer('VNI', VNI_MIN); // peers use the VNI of the network in any case
  return mac === undefined || vni < VNI_MIN || vni > VNI_MAX ? null : { VNI: vni, VtepMAC: mac };
}

function wireguardKey(lease: FlannelFields): WireguardData {
  const data = lease.raw('BackendData') ?? lease.raw('BackendV6Data') ?? null;
  const publicKey = new FlannelFields(data, 'BackendData').text('PublicKey', '');
  if (!isWireguardKey(publicKey)) throw new InputError('PublicKey is not a WireGuard key');
  return { publicKey, salt: null };
}

function parseJson(text: string, what: string): unknown {
  try {
    return parseJsonText(text, what);
  } catch (error) {
    if (!(error instanceof InputError)) throw error;
    throw notADump(`${error.message}.`);
  }
}

function shown(text: string): string {
  return JSON.stringify(text.slice(0, 100));
}
