/**
 * Explains a join that timed out because the network silently drops long packets, as a switch without jumbo frames does.
 * The TCP connection then opens, and stalls at the first long message.
 */

import type { Endpoint } from '../../../raft/index.ts';
import { mtuTooLarge } from '../../api/problems/peer-fault.ts';
import { type HostInterface, hostAddress } from '../../dataplane/interface/interface-selection.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { EXIT, TsflannelError } from '../../lib/errors.ts';
import { type Ip, ipFamily, parseIp } from '../../lib/net/ip.ts';
import { firstUplink } from '../../lib/net/uplinks.ts';
import type { System } from '../../linux/system.ts';

const PING_MS = 500;
/** A length counts as too long only if this many pings of that length are all lost. */
const PINGS = 3;
/** The shortest length that is tried. Every IPv6 link carries it. */
const MTU_MIN = 1_280;
/** The number of lengths that are tried at once. */
const STEPS = 10;

/** Returns `error` with the MTU as its explanation if pings confirm that, and unchanged otherwise. */
export async function explainByMtu(
  system: Pick<System, 'pingOnce'>,
  error: unknown,
  host: HostInterface | undefined,
  [contact]: readonly Endpoint[],
): Promise<unknown> {
  if (!(error instanceof TsflannelError) || host === undefined) return error;
  const { refusal } = error;
  const to = parseIp(contact?.host ?? '');
  const source = to && hostAddress(host, ipFamily(to));
  const isTimeout = refusal.exitCode === EXIT.timeout || refusal.exitCode === EXIT.noQuorum;
  if (!isTimeout || to === undefined || source == null) return error;
  const pathMtu = await measurePathMtu(system, source, to, host.mtu);
  if (pathMtu === null) return error;
  const { text, fix } = mtuTooLarge({ iface: firstUplink(host), linkMtu: host.mtu, pathMtu, to });
  const explained = { text: `${refusal.text} ${text}`, fix: `${fix} Then run the same command again.` };
  return new TsflannelError({ ...refusal, ...explained }, { cause: error });
}

/**
 * The length of the longest ping that gets a reply. Null unless pings of `linkMtu` bytes are silently lost while
 * pings of MTU_MIN bytes are not.
 */
async function measurePathMtu(
  system: Pick<System, 'pingOnce'>,
  source: Ip,
  to: Ip,
  linkMtu: number,
): Promise<number | null> {
  const isLost = async (length: number): Promise<boolean> => {
    const ping = () =>
      system.pingOnce({ source, to, length, waitMs: PING_MS, signal: deadline(2 * PING_MS) });
    const results = await Promise.all(Array.from({ length: PINGS }, ping));
    return results.every(({ kind }) => kind === 'silent');
  };
  const [isShortLost, isLongLost] = await Promise.all([isLost(MTU_MIN), isLost(linkMtu)]);
  if (isShortLost || !isLongLost) return null;
  let [passes, fails] = [MTU_MIN, linkMtu];
  while (fails - passes > 1) {
    const step = Math.ceil((fails - passes) / STEPS);
    const lengths = Array.from({ length: STEPS }, (_, i) => passes + (i + 1) * step).filter(
      (each) => each < fails,
    );
    const lost = await Promise.all(lengths.map(isLost));
    passes = lengths.findLast((_, i) => !lost[i]) ?? passes;
    fails = lengths.find((length) => length > passes) ?? fails;
  }
  return passes;
}
