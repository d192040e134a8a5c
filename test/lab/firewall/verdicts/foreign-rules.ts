/**
 * Generates what an operator and Docker do to a host's rules. Each rule names a port of the probes or a container, so that
 * the agents keep their contact. Pure.
 */
import type { Random } from '../../../../raft/sim/random.ts';
import { FAMILIES, type Family } from '../../../../src/lib/net/ip.ts';
import type { TableName } from './docker-host.ts';
import {
  addressIn,
  containersOf,
  EXTERNAL,
  HOST,
  JOBS,
  type Layout,
  type LocalContainer,
  MEMBER,
  NETWORKS,
  PEER_SUBNETS,
  REMOTE,
  REMOTE_FRONT,
  rangeIn,
  SUBNETS,
  UNLEASED,
  WEB,
} from './layout.ts';
import { PROBE_DSCP } from './probes.ts';
import { OUTER_PROBES } from './tunnel.ts';

export interface ForeignRule {
  readonly family: Family;
  readonly table: TableName;
  readonly action: '-A' | '-I';
  readonly chain: string;
  readonly body: string;
}

/** A container that starts, or restarts, moves its drop to the end of `raw` PREROUTING. */
export type Step =
  | { readonly add: readonly ForeignRule[] }
  | { readonly restart: LocalContainer }
  | { readonly rawPolicy: 'DROP' };

/** The operator's own chain, which exists in each table while there are foreign rules. */
export const OPERATOR_CHAIN = 'OPERATOR';
const MARK = '0x10/0x10';
const SET_MARK = `-j MARK --set-xmark ${MARK}`;
const VERDICTS = ['-j DROP', '-j DROP', '-j ACCEPT', '-j RETURN'];
const PORT_MATCHES = [
  '-p udp --dport 80',
  '-p udp --dport 53',
  '-p tcp --dport 80:81',
  '-p tcp --sport 80:81',
];
const PLACES: readonly (readonly [TableName, string])[] = [
  ['raw', OPERATOR_CHAIN],
  ['mangle', 'PREROUTING'],
  ['mangle', 'FORWARD'],
  ['mangle', OPERATOR_CHAIN],
  ['filter', 'INPUT'],
  ['filter', 'FORWARD'],
  ['filter', 'DOCKER-USER'],
  ['filter', OPERATOR_CHAIN],
];

/** A rule in `raw` PREROUTING of both families. */
export function rawRule(action: ForeignRule['action'], bodyIn: (family: Family) => string): Step {
  return {
    add: FAMILIES.map((family) => ({
      family,
      table: 'raw',
      action,
      chain: 'PREROUTING',
      body: bodyIn(family),
    })),
  };
}

/** The policy DROP, for probes only. */
export const DROP_BY_POLICY: readonly Step[] = [
  rawRule('-I', () => `-m dscp ! --dscp ${PROBE_DSCP} -j ACCEPT`),
  { rawPolicy: 'DROP' },
];

export function generateSteps(random: Random, layout: Layout): readonly Step[] {
  const generator = new Generator(random, layout);
  const steps = Array.from({ length: random.integer(2, 7) }, () => generator.step());
  return [...(random.chance(0.15) ? DROP_BY_POLICY : []), ...steps];
}

export function describeStep(step: Step): string {
  if ('restart' in step) return `restart ${step.restart.name}`;
  if ('rawPolicy' in step) return `-t raw -P PREROUTING ${step.rawPolicy}`;
  return step.add
    .map(({ family, table, action, chain, body }) => `-${family} -t ${table} ${action} ${chain} ${body}`)
    .join('\n');
}

class Generator {
  readonly #random: Random;
  readonly #layout: Layout;

  constructor(random: Random, layout: Layout) {
    this.#random = random;
    this.#layout = layout;
  }

  step(): Step {
    if (this.#random.chance(0.4)) return { restart: this.#oneOf([WEB, ...JOBS]) };
    const rulesIn = (family: Family): readonly ForeignRule[] =>
      Array.from({ length: this.#random.integer(1, 3) }, () => this.#rule(family));
    return { add: FAMILIES.flatMap(rulesIn) };
  }

  #rule(family: Family): ForeignRule {
    const [table, chain] = this.#random.chance(0.55) ? (['raw', 'PREROUTING'] as const) : this.#oneOf(PLACES);
    const action = this.#random.chance(0.3) ? '-I' : '-A';
    const isLikeDockers = table === 'raw' && this.#random.chance(0.2);
    const body = isLikeDockers
      ? this.#likeDockers(family)
      : `${this.#match(family, table)} ${this.#target(table, chain)}`;
    return { family, table, action, chain, body };
  }

  /** A drop in the form of Docker's, which may be for an address of another host. */
  #likeDockers(family: Family): string {
    const address = addressIn(this.#oneOf([REMOTE, REMOTE, UNLEASED, WEB]), family);
    return `-d ${address} ! -i ${this.#oneOf(['eth0', 'docker0', 'br-compose'])} -j DROP`;
  }

  #match(family: Family, table: TableName): string {
    const sometimes = (chance: number, text: string): readonly string[] =>
      this.#random.chance(chance) ? [text] : [];
    const not = (): string => (this.#random.chance(0.2) ? '! ' : '');
    const state = this.#oneOf(['NEW', 'UNTRACKED', 'ESTABLISHED', 'INVALID']);
    return [
      ...sometimes(0.3, `${not()}-s ${this.#range(family)}`),
      ...sometimes(0.5, `${not()}-d ${this.#range(family)}`),
      ...sometimes(0.25, `${not()}-i ${this.#oneOf(['eth0', 'docker0', 'tsfl0', 'br-+', 'tsfl-+'])}`),
      this.#oneOf([...PORT_MATCHES, ...this.#ifTunnel(OUTER_PROBES, OUTER_PROBES)]),
      ...sometimes(table === 'raw' ? 0.1 : 0.4, `-m mark ${not()}--mark ${MARK}`),
      ...sometimes(table === 'raw' ? 0 : 0.3, `-m conntrack --ctstate ${state}`),
    ].join(' ');
  }

  #range(family: Family): string {
    const endpoints = [
      ...containersOf(this.#layout),
      REMOTE,
      REMOTE_FRONT,
      EXTERNAL,
      ...this.#ifTunnel(HOST, MEMBER),
    ];
    const addresses = endpoints.flatMap((one) => addressIn(one, family) ?? []);
    const ranges = [NETWORKS, PEER_SUBNETS, SUBNETS.own, SUBNETS.front].flatMap(
      (one) => rangeIn(one, family) ?? [],
    );
    return this.#oneOf<string>(this.#random.chance(0.6) ? ranges : addresses);
  }

  #target(table: TableName, chain: string): string {
    return this.#oneOf([
      ...VERDICTS,
      ...(table === 'filter' ? [] : [SET_MARK]),
      ...(table === 'raw' ? ['-j CT --notrack'] : []),
      ...(chain === OPERATOR_CHAIN ? [] : [`-j ${OPERATOR_CHAIN}`, `-g ${OPERATOR_CHAIN}`]),
    ]);
  }

  #ifTunnel<T>(...items: readonly T[]): readonly T[] {
    return this.#layout.path === 'vxlan' ? items : [];
  }

  #oneOf<T>(items: readonly T[]): T {
    const item = this.#random.pick(items);
    if (item === undefined) throw new Error('there is nothing to choose from');
    return item;
  }
}
