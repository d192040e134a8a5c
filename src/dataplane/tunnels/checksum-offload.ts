/**
 * Finds out whether the NIC below a tunnel device corrupts the checksums that the device leaves to it, and switches the
 * device's checksum offload off if so. Without that TCP through the tunnel fails while ping works.
 *
 * The test is a TCP SYN to a closed port: the other kernel replies with a reset if the checksum is right, and does not reply if
 * not. A packet filter may drop the SYN as well, so a missing reply proves nothing until the same SYN is answered with the offload
 * switched off. Only tunnels in use that answer probes are tried, one trial at a time, and a trial leaves the device as
 * it was unless it proves the offload broken.
 */

import { problem } from '../../api/problems/catalogue.ts';
import { logProblem } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { deadline } from '../../lib/async/deadline.ts';
import { Worker } from '../../lib/async/worker.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import type { System } from '../../linux/system.ts';

/** How many peers get a test SYN at once while the offload is still on. One reply proves that the offload works. */
const PEERS_ASKED_FIRST = 3;
/** Testing stops after this many peers have answered no SYN, with the offload on or off: a firewall seems to drop it. */
const PEERS_ASKED_MAX = 12;
/**
 * The offload settings to try in turn after a SYN got no reply with the offload on. "Answered when off" and "unanswered
 * when on" must each be seen twice, because packet loss can cause either once.
 */
const TRIAL: readonly boolean[] = [false, true, false];

/** The path to a peer through a tunnel device, between the base addresses of both subnets. */
export interface TunnelPath {
  readonly device: string;
  readonly from: Ip;
  readonly to: Ip;
}

export interface ChecksumOffload {
  /** Whether the device's checksum offload is on; null if there is no such device. */
  checksumOffload(device: string): boolean | null;
  /** Switches the checksum offload, and returns whether it is as wanted now. */
  setChecksumOffload(device: string, on: boolean): boolean;
}

export interface ChecksumWatchOptions {
  readonly offload: ChecksumOffload;
  readonly answersSyn: (from: Ip, to: Ip, signal: AbortSignal) => Promise<boolean>;
  readonly log: Log;
}

/** Whether the checksum offload works. `unknown`: the SYN is not answered with the offload off, either. */
type Verdict = 'good' | 'broken' | 'unknown';

/** The test result for a device, or `found-off` if its offload was already off before this process tested it. */
type DeviceState = Verdict | 'found-off';

export class ChecksumWatch implements AsyncDisposable {
  readonly #options: ChecksumWatchOptions;
  readonly #devices = new Map<string, DeviceState>();
  readonly #asked = new Map<string, Set<Ip>>();
  readonly #worker = new Worker({
    run: (signal) => this.#checkDevices(signal),
    // Neither the SYN nor ethtool throws, so an error here is a bug and ends the agent.
    onError: (error) => {
      throw error;
    },
  });
  #tunnels: readonly TunnelPath[] = [];

  constructor(options: ChecksumWatchOptions) {
    this.#options = options;
  }

  get problems(): readonly Problem[] {
    return [...this.#devices].flatMap(([device, state]) => problemOf(device, state));
  }

  /** Sets the tunnels whose probes are answered now, and has their devices checked. */
  setTunnels(tunnels: readonly TunnelPath[]): void {
    this.#tunnels = tunnels;
    if (tunnels.length > 0) this.#worker.wake();
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #checkDevices(signal: AbortSignal): Promise<void> {
    for (const device of new Set(this.#tunnels.map((tunnel) => tunnel.device))) {
      const asked = this.#asked.getOrInsert(device, new Set());
      if (!this.#needsTrial(device) || asked.size >= PEERS_ASKED_MAX) continue;
      const tunnels = this.#tunnels
        .filter((tunnel) => tunnel.device === device && !asked.has(tunnel.to))
        .slice(0, PEERS_ASKED_FIRST);
      const [first] = tunnels;
      if (first === undefined) continue;
      for (const { to } of tunnels) asked.add(to);
      const answers = await Promise.all(
        tunnels.map(({ from, to }) => this.#options.answersSyn(from, to, signal)),
      );
      if (signal.aborted) return;
      const verdict = answers.includes(true) ? 'good' : await this.#trial(first, signal);
      if (signal.aborted) return;
      this.#devices.set(device, verdict);
      if (verdict === 'broken') logProblem(this.#options.log, brokenOffload(device));
    }
  }

  /**
   * Whether a device's offload is on and still has to be tested. Also handles changes that others made to the offload.
   */
  #needsTrial(device: string): boolean {
    const { offload } = this.#options;
    const on = offload.checksumOffload(device);
    const state = this.#devices.get(device);
    // Switch a broken offload off again if the device was recreated or another program switched it on. No new test
    // is needed, because the NIC below is still the same.
    if (on === true && state === 'broken') offload.setChecksumOffload(device, false);
    if (on === true && state === 'found-off') this.#devices.delete(device);
    if (on === false && (state === undefined || state === 'unknown')) this.#devices.set(device, 'found-off');
    const now = this.#devices.get(device);
    return on === true && (now === undefined || now === 'unknown');
  }

  /** Switches the offload off and on, and sends a SYN after each switch. Leaves the offload off only if it is broken. */
  async #trial({ device, from, to }: TunnelPath, signal: AbortSignal): Promise<Verdict> {
    const { offload, answersSyn } = this.#options;
    for (const on of TRIAL) {
      const answered = offload.setChecksumOffload(device, on) ? await answersSyn(from, to, signal) : null;
      if (answered === !on) continue; // answered only with the offload off: consistent with a broken offload
      offload.setChecksumOffload(device, true);
      return answered ? 'good' : 'unknown';
    }
    return 'broken';
  }
}

/** The timeout for the reply to a SYN. It also covers the SYN that the kernel repeats after one second. */
const ANSWER_MS_MAX = 2_500;
/**
 * The range of ports for the test SYN. It lies above the ports that kernels assign and programs choose, so that nothing
 * listens there.
 */
const CLOSED_PORT_MIN = 61_001;
const CLOSED_PORT_MAX = 65_535;

/**
 * Sends a SYN to a closed port, and resolves to whether the other host's TCP answered. It uses an ordinary TCP socket,
 * because only packets that the kernel builds leave their checksum to the device. Never rejects; resolves to false if
 * aborted.
 */
export async function answersSyn(
  system: Pick<System, 'probePort'>,
  from: Ip,
  to: Ip,
  signal: AbortSignal,
): Promise<boolean> {
  const port = CLOSED_PORT_MIN + Math.floor(Math.random() * (CLOSED_PORT_MAX - CLOSED_PORT_MIN));
  return (await system.probePort({ source: from, to, port }, deadline(ANSWER_MS_MAX, signal))) !== 'filtered';
}

function problemOf(device: string, state: DeviceState): readonly Problem[] {
  if (state === 'broken') return [brokenOffload(device)];
  if (state !== 'found-off') return [];
  return [problem('checksum-offload-off', { device })];
}

function brokenOffload(device: string): Problem {
  return problem('checksum-offload-broken', { device });
}
