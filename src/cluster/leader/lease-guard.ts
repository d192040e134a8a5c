/**
 * Rejects a command before it enters the log if it would take another lease's address or VXLAN MAC
 * (state/leases/lease-claims.ts).
 */
import type { Endpoint } from '../../../raft/index.ts';
import { serial } from '../../lib/async/serial.ts';
import { TsflannelError } from '../../lib/errors.ts';
import type { Ip } from '../../lib/net/ip.ts';
import {
  type AddressClaim,
  type Announcement,
  addressClaims,
  addressLeased,
  macConflict,
  newDevices,
} from '../state/leases/lease-claims.ts';
import { vtepMac } from '../state/leases/vtep-mac.ts';
import type { Member } from '../state/members/member.ts';
import type { NodeId } from '../state/members/node-id.ts';
import type { ClusterState } from '../state/state.ts';
import { provesAddress } from '../trust/rules.ts';
import { connectTo } from './address-handover.ts';

export interface LeaseGuardOptions {
  readonly state: () => ClusterState | null;
  /** Finds out who responds at an endpoint. By default it connects there. */
  readonly hostAt?: (endpoint: Endpoint) => Promise<NodeId | null>;
}

export class LeaseGuard {
  readonly #options: LeaseGuardOptions;
  readonly #chosenMacs = serial();

  constructor(options: LeaseGuardOptions) {
    this.#options = options;
  }

  /**
   * Calls `append`, or throws TsflannelError if the command would take another lease's address or MAC. `seenAt` is the
   * address that its sender connects from.
   */
  async admit<T>(command: Announcement, seenAt: string | undefined, append: () => Promise<T>): Promise<T> {
    const state = this.#options.state();
    const claimant = state?.members.get(command.nodeId);
    if (state === null || claimant === undefined) return await append(); // the state machine refuses it
    for (const claim of addressClaims(state, command))
      if (!(await this.#isProven(claim, claimant, seenAt))) throw new TsflannelError(addressLeased(claim));

    const appendUnique = (): Promise<T> => {
      const conflict = macConflict(this.#options.state() ?? state, command);
      if (conflict !== null) throw new TsflannelError(conflict);
      return append();
    };
    // Commands with a MAC of the host's own choice are checked and appended one at a time, because two clones may join at
    // the same moment. A MAC that is derived from the node id cannot collide in this way.
    const isChosen = newDevices(state, command).some(
      ({ family, mac }) => mac !== vtepMac(command.nodeId, family),
    );
    return await (isChosen ? this.#chosenMacs(appendUnique) : appendUnique());
  }

  async #isProven(
    { lease, addresses }: AddressClaim,
    claimant: Member,
    seenAt: string | undefined,
  ): Promise<boolean> {
    const { publicIp, publicIpv6, interfaceIp } = lease.attributes;
    // The address also counts as proven if the member record has it, because it was checked at the join: with 1:1 NAT, a
    // host connects to its neighbours from a private address that flannel's leases lack. This does not hold for a NAT
    // router's address, which any host may announce.
    const isShared = claimant.behindNat || lease.attributes.behindNat;
    const isRecordedThere = !isShared && addresses.includes(claimant.address);
    const connectsFromThere =
      isRecordedThere || [publicIp, publicIpv6, interfaceIp].some((ip) => ip === seenAt);
    const responders = connectsFromThere ? [] : await this.#respondersAt(addresses, claimant.port);
    const atClaimantPort = responders.find((nodeId) => nodeId === claimant.nodeId) ?? null;
    return provesAddress(claimant.nodeId, lease.nodeId, {
      connectsFromThere,
      atClaimantPort,
      atHolderPort: null,
    });
  }

  #respondersAt(addresses: readonly Ip[], port: number): Promise<readonly (NodeId | null)[]> {
    const { hostAt = connectTo } = this.#options;
    return Promise.all(addresses.map((host) => hostAt({ host, port })));
  }
}
