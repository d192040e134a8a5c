/**
 * Generates an operator's `filter` table from a seed. Each drop is labelled with who may skip it according to "CNI bridges" in
 * docs/internals/firewall.md. The labels follow from how the table was built, and owe nothing to the agent's analysis. Pure.
 */
import { Random } from '../../../../raft/sim/random.ts';
import type { Family } from '../../../../src/lib/net/ip.ts';
import { ADDRESSES, SERVICES } from './addresses.ts';

export type Sender = 'pods' | 'members';

export interface OperatorRule {
  readonly chain: string;
  readonly body: string;
  readonly skippedBy: readonly Sender[];
}

/** A chain that is being filled, and what the jumps to it mean for its rules. */
interface Scope {
  readonly chain: string;
  readonly depth: number;
  readonly namesPods: boolean;
  /** False in the chain with the final drop, which would not be final if local pods could return before it. */
  readonly mayReturnPods: boolean;
}

const DEPTH_MAX = 2;
const EVERYONE: readonly Sender[] = ['pods', 'members'];

export class OperatorRules {
  readonly family: Family;
  readonly rules: OperatorRule[] = [];
  readonly #random: Random;
  readonly #hasFinalDrop: boolean;
  /** Whether INPUT uses the chain with the final drop too, so that all of its drops are skipped. */
  readonly #isSkippedWhole: boolean;
  #hasPodList = false;

  constructor(seed: number) {
    this.#random = new Random(seed);
    this.family = seed % 2 === 0 ? 4 : 6;
    const chain = this.#pick(['DOCKER-USER', 'DOCKER-USER', 'site', 'site', 'shared']);
    const ending = this.#pick(['return', 'allow-list', 'final-drop', 'final-drop']);
    this.#hasFinalDrop = ending === 'final-drop';
    this.#isSkippedWhole = this.#hasFinalDrop && chain === 'shared';
    this.#add('deny', '-j NFLOG');
    this.#add('deny', '-j DROP');
    this.#add('FORWARD', '-j DOCKER-USER');
    if (chain !== 'DOCKER-USER') this.#add('DOCKER-USER', `-j ${chain}`);
    if (chain === 'shared') this.#add('INPUT', '-j shared');
    const scope = { chain, depth: 0, namesPods: false, mayReturnPods: !this.#hasFinalDrop };
    this.#fill(scope, 6);
    if (ending === 'allow-list') {
      this.#add(chain, `${this.#service()} -j RETURN`);
      this.#addDrop(scope, '', ['pods']);
    }
    if (this.#hasFinalDrop) this.#addDrop(scope, this.#pick(['', '-m conntrack --ctstate NEW']), EVERYONE);
    // As of a policy controller. Only without it are members accepted before a final drop.
    if (this.#random.chance(0.7)) this.#add('FORWARD', `-d ${this.#localPod()} -j DROP`);
  }

  /** Whether pods must skip every drop that they may. A list of pods makes later drops hold, and so does a set that is not copied. */
  get isExactForPods(): boolean {
    const hasSet = this.rules.some(({ body }) => body.includes('--match-set'));
    return !this.#hasPodList && (this.#hasFinalDrop || !hasSet);
  }

  #fill(scope: Scope, stepsMax: number): void {
    const steps = [
      () => this.#addGeneralDrop(scope),
      () => this.#addGeneralDrop(scope),
      () => this.#addPodDrop(scope),
      () => this.#addDrop(scope, this.#inSet(this.#pick(['banned', 'quarantine'])), []),
      () => this.#addPermit(scope),
      () => this.#addPermit(scope),
      () => this.#addPodList(scope),
    ];
    if (scope.depth < DEPTH_MAX) steps.push(() => this.#addChain(scope));
    for (let left = this.#random.integer(1, stepsMax); left > 0; left--) this.#pick(steps)();
  }

  #addGeneralDrop(scope: Scope): void {
    const { lan, bannedClient, member, neighbour } = ADDRESSES[this.family];
    const match = this.#pick([
      `-i eth0 ! -s ${lan}`,
      `-i eth0 ${this.#service()}`,
      `! -s ${lan} ${this.#service()}`,
      `-s ${bannedClient}`,
      `-i eth0 -m set ! --match-set office${this.family} src`,
      `-i eth0 -m iprange ! --src-range ${member}-${neighbour}`,
      '-i eth0 -p tcp -m conntrack --ctorigdstport 443 --ctdir ORIGINAL',
    ]);
    if (this.#random.chance(0.2)) this.#add(scope.chain, '-m limit --limit 5/min -j NFLOG');
    this.#addDrop(scope, match, scope.namesPods ? [] : ['pods']);
  }

  #addPodDrop(scope: Scope): void {
    const { subnet, directPod } = ADDRESSES[this.family];
    const match = this.#pick([
      `-d ${this.#localPod()}`,
      `-s ${directPod}`,
      `! -s ${subnet} -d ${subnet}`,
      '-o cni0',
      '-i cni+',
      '-i flannel.1',
    ]);
    this.#addDrop(scope, `${match} ${this.#service()}`, []);
  }

  #addPermit(scope: Scope): void {
    const notForLocalPods = [
      '-m conntrack --ctstate RELATED,ESTABLISHED',
      `-s ${ADDRESSES[this.family].lan}`,
      `-i eth0 ${this.#service()}`,
      `-i eth0 ${this.#inSet('office')}`,
      `-i eth0 ${this.#inSet('quarantine')}`,
    ];
    if (this.#random.chance(0.3)) this.#add(scope.chain, `${this.#service()} ${this.#permitPods(scope)}`);
    else this.#add(scope.chain, `${this.#pick(notForLocalPods)} -j ${this.#pick(['RETURN', 'ACCEPT'])}`);
  }

  /** Opens a service to one pod. The drop after that names no pod, and yet holds. */
  #addPodList(scope: Scope): void {
    const service = this.#service();
    const entry = this.#pick([`-s ${ADDRESSES[this.family].tunnelledPod}`, this.#inSet('quarantine')]);
    this.#add(scope.chain, `${entry} ${service} ${this.#permitPods(scope)}`);
    this.#addDrop(scope, service, []);
    this.#hasPodList = true;
  }

  #addChain(scope: Scope): void {
    const chain = `part${this.rules.length}`;
    const namesPods = this.#random.chance(0.3);
    const matches = namesPods
      ? ['-o cni0', `-d ${ADDRESSES[this.family].network}`]
      : ['', '-p tcp', '-m conntrack --ctstate NEW'];
    const isGoto = scope.mayReturnPods && this.#random.chance(0.2);
    this.#add(scope.chain, `${this.#pick(matches)} ${isGoto ? '-g' : '-j'} ${chain}`);
    // Below a jump for pods, every permit is an entry in a list of pods.
    this.#hasPodList ||= namesPods;
    this.#fill(
      { chain, depth: scope.depth + 1, namesPods: scope.namesPods || namesPods, mayReturnPods: true },
      3,
    );
  }

  #addDrop({ chain }: Scope, match: string, skippedBy: readonly Sender[]): void {
    const target = this.#pick(['DROP', 'REJECT', 'deny']);
    this.#add(chain, `${match} -j ${target}`, this.#isSkippedWhole ? EVERYONE : skippedBy);
  }

  #add(chain: string, body: string, skippedBy: readonly Sender[] = []): void {
    this.rules.push({ chain, body, skippedBy });
  }

  #permitPods({ mayReturnPods }: Scope): string {
    return mayReturnPods && this.#random.chance(0.6) ? '-j RETURN' : '-j ACCEPT';
  }

  #inSet(name: string): string {
    return `-m set --match-set ${name}${this.family} src`;
  }

  #service(): string {
    const { protocol, port } = this.#pick(SERVICES);
    return `-p ${protocol} --dport ${port}`;
  }

  #localPod(): string {
    return this.#pick(ADDRESSES[this.family].localPods);
  }

  #pick<T>(items: readonly T[]): T {
    const item = this.#random.pick(items);
    if (item === undefined) throw new Error('nothing to choose from');
    return item;
  }
}
