/**
 * Suspends conntrack's checks of TCP sequence numbers while the fast path is on. Neither nftables nor the
 * programs can do that for a single connection, so it takes two sysctls.
 *
 * fast-path.json in the run directory is written before each change, so that the next agent or `down` can
 * resume the checks after `kill -9`. Other original sysctl values are in found.json, but 2.0.0 would
 * reject that file if it listed these two.
 */

import { join } from 'node:path';
import { serial } from '../../lib/async/serial.ts';
import { StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import { type Cidr, cidrContains } from '../../lib/net/cidr.ts';
import type { Ip } from '../../lib/net/ip.ts';
import {
  array,
  canonicalJson,
  cidr,
  list,
  oneOf,
  openObject,
  type Parsed,
  string,
} from '../../lib/text/strict-json.ts';
import { ConntrackBypass } from '../../linux/netlink/conntrack/conntrack-bypass.ts';
import { BOOT_ID, procSysctls } from '../../linux/proc/sysctl.ts';

const SYSCTLS = [
  'net/netfilter/nf_conntrack_tcp_be_liberal',
  'net/netfilter/nf_conntrack_tcp_ignore_invalid_rst',
] as const;
const FORMAT_VERSION = 1;
/** Beyond this number the oldest ranges are forgotten. */
const RANGES_MAX = 256;

const suspension = openObject({
  formatVersion: oneOf(FORMAT_VERSION),
  bootId: string,
  /** The sysctls that were off. Any that a later release has added stay in the file, and are never written. */
  sysctls: array(string),
  /** The ranges whose connections may have bypassed conntrack. */
  ranges: list(cidr, RANGES_MAX),
});
type Suspension = Parsed<typeof suspension>;
export const SUSPENSION_FORMAT: StateFormat<Suspension> = {
  schema: suspension,
  bytesMax: 16 << 10,
  stringify: canonicalJson,
  parentMode: 0o755,
};

/** Suspends and resumes the checks. The methods reject with a TsflannelError or a KernelError. */
export class WindowChecks {
  readonly #file: StateFile<Suspension>;
  readonly #enqueue = serial();
  /** What this process has written to the file. */
  #recorded: Suspension | null = null;

  constructor(runDir: string) {
    this.#file = new StateFile(join(runDir, 'fast-path.json'), SUSPENSION_FORMAT);
  }

  /**
   * Suspends the checks, and records the ranges whose connections may bypass conntrack. Call it again to restore the
   * sysctls after another program has changed them.
   */
  suspend(ranges: readonly Cidr[]): Promise<void> {
    return this.#enqueue(async () => {
      const values = await Promise.all(SYSCTLS.map((key) => procSysctls.read(key)));
      const off = SYSCTLS.filter((_, index) => values[index] === '0');
      const before = await this.#read();
      const after: Suspension = {
        formatVersion: FORMAT_VERSION,
        bootId: await readBootId(),
        sysctls: [...new Set([...(before?.sysctls ?? []), ...off])],
        ranges: [...new Set([...ranges, ...(before?.ranges ?? [])])].slice(0, RANGES_MAX),
      };
      await this.#file.update(after);
      this.#recorded = after;
      for (const key of off) await procSysctls.write(key, '1');
    });
  }

  /**
   * Restores the sysctls after the fast path's eBPF programs have stopped forwarding. Open connections between containers
   * stay exempt from the checks.
   */
  resume(): Promise<void> {
    return this.#enqueue(async () => {
      const found = await this.#read();
      if (found === null) return;
      const isContainer = (ip: Ip): boolean => found.ranges.some((range) => cidrContains(range, ip));
      using conntrack = new ConntrackBypass();
      await conntrack.relaxAll(({ src, dst }) => isContainer(src) && isContainer(dst));
      for (const key of SYSCTLS)
        if (found.sysctls.includes(key) && (await procSysctls.read(key)) === '1')
          await procSysctls.write(key, '0');
      await this.#file.write(null);
      this.#recorded = null;
    });
  }

  /** The recorded suspension; null if the file is missing, malformed or older than the last boot. */
  async #read(): Promise<Suspension | null> {
    return this.#recorded ?? (await this.#file.readOfBoot(await readBootId()));
  }
}

async function readBootId(): Promise<string> {
  return (await procSysctls.read(BOOT_ID)) ?? '';
}
