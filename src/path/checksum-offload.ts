/**
 * Finds out whether the NIC below a tunnel device spoils the checksums that the device leaves to it, and switches the
 * device's checksum offload off if so. Without that TCP through the tunnel fails while ping works.
 *
 * The test is a TCP SYN to a closed port: the other kernel answers with a reset if the checksum is right, and is silent if
 * not. A packet filter may drop the SYN as well, so silence proves nothing until the same SYN is answered with the offload
 * switched off. Only tunnels in use that answer probes are tried, one trial at a time, and a trial leaves the device as
 * it was unless it proves the offload broken.
 */
import { connect } from 'node:net';
import type { Ip } from '../net/ip.ts';
import type { Log } from '../observe/log.ts';
import type { Problem } from '../observe/status.ts';

/** Peers that are asked at the same time before the offload is switched for a trial: one answer shows that it works. */
const PEERS_ASKED_FIRST = 3;
/** After so many peers that are silent either way the device is left alone: the site seems to filter the SYN. */
const PEERS_ASKED_MAX = 12;
/** Trials of a broken offload: on, off, on, off. Both results have to be seen twice, for a lossy path looks alike once. */
const TRIALS = 4;

/** The way to a peer through a tunnel device, between the base addresses of both subnets. */
export interface Tunnel {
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
export type Verdict = 'good' | 'broken' | 'unknown';

/** `found-off`: the offload was off before this process tried anything. */
type DeviceState = Verdict | 'found-off';

export class ChecksumWatch implements AsyncDisposable {
  readonly #options: ChecksumWatchOptions;
  readonly #devices = new Map<string, DeviceState>();
  readonly #asked = new Map<string, Set<Ip>>();
  readonly #stop = new AbortController();
  #running: Promise<void> | null = null;

  constructor(options: ChecksumWatchOptions) {
    this.#options = options;
  }

  get problems(): readonly Problem[] {
    return [...this.#devices].flatMap(([device, state]) => problemOf(device, state));
  }

  /** Takes the tunnels whose probes are answered now, and starts a trial if one of their devices needs it. */
  setTunnels(tunnels: readonly Tunnel[]): void {
    if (this.#running !== null || this.#stop.signal.aborted) return;
    for (const device of new Set(tunnels.map((tunnel) => tunnel.device))) {
      if (!this.#needsTrial(device)) continue;
      const asked = this.#asked.get(device) ?? new Set();
      this.#asked.set(device, asked);
      const unasked = tunnels.filter((tunnel) => tunnel.device === device && !asked.has(tunnel.to));
      if (unasked.length === 0 || asked.size >= PEERS_ASKED_MAX) continue;
      const chosen = unasked.slice(0, PEERS_ASKED_FIRST);
      for (const { to } of chosen) asked.add(to);
      this.#running = this.#judge(device, chosen).finally(() => {
        this.#running = null;
      });
      return;
    }
  }

  async close(): Promise<void> {
    this.#stop.abort();
    await this.#running;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #needsTrial(device: string): boolean {
    const { offload } = this.#options;
    const on = offload.checksumOffload(device);
    const state = this.#devices.get(device);
    // The device was made anew, or somebody switched its offload on. The NIC below is still the same.
    if (on === true && state === 'broken') offload.setChecksumOffload(device, false);
    if (on === true && state === 'found-off') this.#devices.delete(device);
    if (on === false && (state === undefined || state === 'unknown')) this.#devices.set(device, 'found-off');
    const now = this.#devices.get(device);
    return on === true && (now === undefined || now === 'unknown');
  }

  async #judge(device: string, tunnels: readonly Tunnel[]): Promise<void> {
    const answers = await Promise.all(tunnels.map((tunnel) => this.#ask(tunnel)));
    const [tunnel] = tunnels;
    if (this.#stop.signal.aborted) return;
    const verdict = answers.includes(true) || tunnel === undefined ? 'good' : await this.#try(tunnel);
    if (this.#stop.signal.aborted) return;
    this.#devices.set(device, verdict);
    if (verdict !== 'broken') return;
    const { text, fix } = brokenOffload(device);
    this.#options.log.warn('checksum-offload-broken', text, { fix });
  }

  async #try(tunnel: Tunnel): Promise<Verdict> {
    const { offload } = this.#options;
    const trials: Trial[] = [{ offload: true, answered: false }];
    try {
      for (;;) {
        const step = nextStep(trials);
        if (step.kind === 'over') return step.verdict;
        if (!offload.setChecksumOffload(tunnel.device, step.offload)) return 'unknown';
        trials.push({ offload: step.offload, answered: await this.#ask(tunnel) });
      }
    } finally {
      const step = nextStep(trials);
      const isBroken = step.kind === 'over' && step.verdict === 'broken';
      offload.setChecksumOffload(tunnel.device, !isBroken);
    }
  }

  #ask({ from, to }: Tunnel): Promise<boolean> {
    return this.#options.answersSyn(from, to, this.#stop.signal);
  }
}

/** One SYN with the offload on or off. */
export interface Trial {
  readonly offload: boolean;
  readonly answered: boolean;
}

export type TrialStep =
  | { readonly kind: 'try'; readonly offload: boolean }
  | { readonly kind: 'over'; readonly verdict: Verdict };

/** What to try next after these trials, or what they prove. Pure. */
export function nextStep(trials: readonly Trial[]): TrialStep {
  if (trials.some(({ offload, answered }) => offload && answered)) return { kind: 'over', verdict: 'good' };
  if (trials.some(({ offload, answered }) => !offload && !answered))
    return { kind: 'over', verdict: 'unknown' };
  if (trials.length >= TRIALS) return { kind: 'over', verdict: 'broken' };
  return { kind: 'try', offload: trials.length % 2 === 0 };
}

/** The timeout for the answer to a SYN. It also covers the SYN that the kernel repeats after one second. */
const ANSWER_MS_MAX = 2_500;
/** Ports above those that kernels assign and programs choose, so that nobody listens there. */
const CLOSED_PORT_MIN = 61_001;
const CLOSED_PORT_MAX = 65_535;

/**
 * Sends a SYN to a closed port, and resolves to whether the other host's TCP answered. It goes through this host's own
 * TCP, because only packets that the kernel makes leave their checksum to the device. Never rejects; aborted it resolves
 * to false.
 */
export async function answersSyn(from: Ip, to: Ip, signal: AbortSignal): Promise<boolean> {
  const port = CLOSED_PORT_MIN + Math.floor(Math.random() * (CLOSED_PORT_MAX - CLOSED_PORT_MIN));
  return new Promise((resolve) => {
    const socket = connect({ host: to, port, localAddress: from });
    const end = (answered: boolean): void => {
      clearTimeout(timer);
      signal.removeEventListener('abort', abort);
      socket.destroy();
      resolve(answered);
    };
    const abort = (): void => end(false);
    const timer = setTimeout(abort, ANSWER_MS_MAX);
    signal.addEventListener('abort', abort);
    socket.once('connect', () => end(true));
    socket.once('error', (error: NodeJS.ErrnoException) => end(error.code === 'ECONNREFUSED'));
    if (signal.aborted) abort();
  });
}

function problemOf(device: string, state: DeviceState): readonly Problem[] {
  if (state === 'broken') return [brokenOffload(device)];
  if (state !== 'found-off') return [];
  return [
    {
      code: 'checksum-offload-off',
      severity: 'warning',
      text: `The checksum offload of ${device} is off: somebody switched it off, or an earlier run of the agent found the network card broken.`,
      fix: `To have the agent test it again, run "ethtool -K ${device} tx-checksum-ip-generic on".`,
    },
  ];
}

function brokenOffload(device: string): Problem {
  return {
    code: 'checksum-offload-broken',
    severity: 'warning',
    text: `The network card of this host spoils the checksums of TCP through ${device}, so the agent has switched that offload off (tx-checksum-ip-generic).`,
    fix: 'TCP works, at the cost of some CPU time. A newer driver or hypervisor may repair it.',
  };
}
