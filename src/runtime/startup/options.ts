/**
 * Derives dockerd's options from the variables of subnet.env, and writes them as arguments, as a fragment of daemon.json,
 * or byte for byte as flannel's mk-docker-opts.sh does, which knows no IPv6. Pure.
 */
import { MTU_MAX, MTU_MIN } from '../../config/limits.ts';
import { parseInteger } from '../../config/user-input.ts';
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import { type Cidr, cidrFamily, parseCidr } from '../../lib/net/cidr.ts';
import type { Family } from '../../lib/net/ip.ts';

/** The values of dockerd's options. One that subnet.env does not have is null, and is left out. */
export interface DockerOptions {
  /** `10.5.72.1/24`: the bridge's own address. */
  readonly bip: string | null;
  /** The IPv6 address of the bridge, if the lease has an IPv6 subnet. */
  readonly bip6: string | null;
  readonly mtu: string | null;
  /** Docker's `--ip-masq`. Docker masquerades exactly when the agent does not. */
  readonly ipMasq: boolean | null;
}

type DockerOptionsResult =
  | { readonly ok: true; readonly options: DockerOptions }
  | { readonly ok: false; readonly refusal: UserError };

/** Validators for the variables of subnet.env. dockerd would take a `--bip` without prefix length as one address. */
const CHECKS: Readonly<Record<string, (value: string) => boolean>> = {
  FLANNEL_SUBNET: (value) => isCidr(value, 4),
  FLANNEL_IPV6_SUBNET: (value) => isCidr(value, 6),
  FLANNEL_MTU: (value) => isMtu(parseInteger(value)),
  FLANNEL_IPMASQ: (value) => /^(true|false)$/i.test(value),
};

export function dockerOptions(variables: ReadonlyMap<string, string>): DockerOptionsResult {
  const value = (name: string): string | null => variables.get(name) || null;
  for (const [name, isValid] of Object.entries(CHECKS)) {
    const text = value(name);
    if (text === null || isValid(text)) continue;
    const sentence = `Invalid value of ${name}: ${text.slice(0, 64)}`; // the wording of mk-docker-opts.sh
    const fix = 'Restart the agent, which rewrites subnet.env.';
    return { ok: false, refusal: userError('invalid-subnet-file', EXIT.failed, sentence, fix) };
  }
  const ipMasq = value('FLANNEL_IPMASQ');
  return {
    ok: true,
    options: {
      bip: value('FLANNEL_SUBNET'),
      bip6: value('FLANNEL_IPV6_SUBNET'),
      mtu: value('FLANNEL_MTU'),
      ipMasq: ipMasq === null ? null : ipMasq.toLowerCase() === 'false',
    },
  };
}

/** The subnets of the bridge's addresses, IPv4 first. */
export function subnetsOfOptions({ bip, bip6 }: DockerOptions): readonly Cidr[] {
  return [bip, bip6].flatMap((address) => parseCidr(address ?? '') ?? []);
}

function isCidr(text: string, family: Family): boolean {
  const cidr = parseCidr(text);
  return cidr !== undefined && cidrFamily(cidr) === family;
}

function isMtu(mtu: number | undefined): boolean {
  return mtu !== undefined && mtu >= MTU_MIN && mtu <= MTU_MAX;
}

/** Writes the options as arguments of dockerd: `--bip=... --mtu=... --ip-masq=...` */
export function formatArgs(options: DockerOptions): string {
  const forIpv6 = options.bip6 === null ? [] : ['--ipv6', `--fixed-cidr-v6=${options.bip6}`];
  return [...Object.values(namedArgs(options)), ...forIpv6].join(' ');
}

/** Writes the keys to add to daemon.json. */
export function formatJson({ bip, bip6, mtu, ipMasq }: DockerOptions): string {
  const fragment = {
    ...(bip !== null && { bip }),
    ...(mtu !== null && { mtu: Number(mtu) }),
    ...(ipMasq !== null && { 'ip-masq': ipMasq }),
    ...(bip6 !== null && { ipv6: true, 'fixed-cidr-v6': bip6 }),
  };
  return `${JSON.stringify(fragment, null, 2)}\n`;
}

/** Whether a daemon.json lets any host reach published ports by the address of their container. */
export function routesDirectly(text: string): boolean {
  return /"allow-direct-routing"\s*:\s*true/.test(text);
}

/** Whether a daemon.json lets containers run on while Docker is stopped. */
export function setsLiveRestore(text: string): boolean {
  return /"live-restore"\s*:\s*true/.test(text);
}

/** Writes a variable for each option, in the alphabetical order of mk-docker-opts.sh, then DOCKER_OPTS with all of them. */
export function formatEnv(options: DockerOptions): string {
  const named = Object.entries(namedArgs(options)).sort(([a], [b]) => (a < b ? -1 : 1));
  const lines = named.map(([name, value]) => `${name}="${value}"\n`);
  // flannel's mk-docker-opts.sh puts a space before each option, including the first.
  const combined = named.map(([, value]) => ` ${value}`).join('');
  return `${lines.join('')}DOCKER_OPTS="${combined}"\n`;
}

function namedArgs({ bip, mtu, ipMasq }: DockerOptions): Readonly<Record<string, string>> {
  return {
    ...(bip !== null && { DOCKER_OPT_BIP: `--bip=${bip}` }),
    ...(mtu !== null && { DOCKER_OPT_MTU: `--mtu=${mtu}` }),
    ...(ipMasq !== null && { DOCKER_OPT_IPMASQ: `--ip-masq=${ipMasq}` }),
  };
}
