/**
 * The options of tsflannel's bridge networks. Docker takes any option that a request omits from
 * "default-network-opts" in daemon.json, so every option that can cut containers off is set explicitly. The others,
 * such as the address to which ports are published, are left to the administrator. Pure.
 */
import { FAMILIES, type Family } from '../../lib/net/ip.ts';
import type { EngineNetwork } from '../engine/engine.ts';

const BRIDGE = 'com.docker.network.bridge';
const OPEN = 'nat-unprotected';
/** The spellings of a boolean that Docker accepts. */
const TRUE: RegExp = /^(1|t|true)$/i;
const FALSE: RegExp = /^(0|f|false)$/i;
const NO_NAT: RegExp = /^(routed|isolated)$/;

/** The options for which Docker's own default is needed, each with that default and the values that do harm. */
const DEFAULTS: readonly (readonly [key: string, value: string, harmful: RegExp])[] = [
  [`${BRIDGE}.enable_icc`, 'true', FALSE],
  [`${BRIDGE}.inhibit_ipv4`, 'false', TRUE],
  [`${BRIDGE}.default_bridge`, 'false', TRUE],
  [gatewayMode(4), 'nat', NO_NAT],
  [gatewayMode(6), 'nat', NO_NAT],
];

export interface BridgeSettings {
  readonly device: string;
  readonly mtu: number;
  readonly masquerade: boolean;
  /** The families in which Docker is to accept any sender. */
  readonly open: readonly Family[];
}

/** All options of a new network. Docker ignores options that its version does not know. */
export function bridgeOptions(settings: BridgeSettings): Readonly<Record<string, string>> {
  return { ...Object.fromEntries(DEFAULTS.map(([key, value]) => [key, value])), ...ownOptions(settings) };
}

/**
 * Whether a network works with these settings. A network created by an earlier release may omit the options that only
 * restate Docker's defaults.
 */
export function hasSettings(network: Pick<EngineNetwork, 'options'>, settings: BridgeSettings): boolean {
  const isSet = ([key, value]: [string, string]): boolean => network.options[key] === value;
  return Object.entries(ownOptions(settings)).every(isSet) && harmfulOptions(network).length === 0;
}

/** The options of a network that cut its containers off, as `key=value`. */
export function harmfulOptions({ options }: Pick<EngineNetwork, 'options'>): readonly string[] {
  return DEFAULTS.filter(([key, , harmful]) => harmful.test(options[key] ?? '')).map(
    ([key]) => `${key}=${options[key]}`,
  );
}

/** Whether Docker accepts any sender into this network, so that only our rules block outside traffic. */
export function isOpen({ options }: Pick<EngineNetwork, 'options'>): boolean {
  return FAMILIES.some((family) => options[gatewayMode(family)] === OPEN);
}

/** Whether Docker drops packets between the containers of this network. */
export function isolatesContainers({ options }: Pick<EngineNetwork, 'options'>): boolean {
  return FALSE.test(options[`${BRIDGE}.enable_icc`] ?? '');
}

/** Whether Docker leaves the bridge without an address in some family. */
export function omitsGateway({ options }: Pick<EngineNetwork, 'options'>): boolean {
  const isIsolated = FAMILIES.some((family) => options[gatewayMode(family)] === 'isolated');
  return isIsolated || TRUE.test(options[`${BRIDGE}.inhibit_ipv4`] ?? '');
}

function ownOptions({ device, mtu, masquerade, open }: BridgeSettings): Readonly<Record<string, string>> {
  return {
    [`${BRIDGE}.name`]: device,
    [`${BRIDGE}.enable_ip_masquerade`]: String(masquerade),
    'com.docker.network.driver.mtu': String(mtu),
    ...Object.fromEntries(open.map((family) => [gatewayMode(family), OPEN])),
  };
}

function gatewayMode(family: Family): string {
  return `${BRIDGE}.gateway_mode_ipv${family}`;
}
