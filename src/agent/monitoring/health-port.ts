/**
 * Keeps the health server on the address of `--healthz-ip`. A host may boot with another address, or get it
 * late from DHCP or a VPN. The agent then runs without the server, because monitoring must not keep the network down.
 */

import { problem } from '../../api/problems/catalogue.ts';
import type { Problem } from '../../api/status.ts';
import { PeriodicCheck } from '../../diagnose/periodic-check.ts';
import { isSystemError } from '../../lib/errors.ts';
import { type HttpServer, listenFailure } from '../../lib/http-server.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type HealthServerOptions, serveHealth } from './health-server.ts';

const CHECK_MS = 5_000;
/**
 * The errors for an address that the host lacks. EAFNOSUPPORT is for any IPv6 address on a kernel that has booted
 * without IPv6.
 */
const MISSING_ADDRESS = ['EADDRNOTAVAIL', 'EAFNOSUPPORT'];

export interface HealthPortOptions extends HealthServerOptions {
  /** Whether a missing address fails the start. On a new host it is most likely mistyped. */
  readonly requiresAddress: boolean;
  readonly host: { readonly addresses: ReadonlySet<Ip> };
  readonly log: Log;
}

export class HealthPort extends PeriodicCheck {
  readonly #options: HealthPortOptions;
  #server: HttpServer | null = null;
  /** Why the last attempt to listen has failed. */
  #failure: unknown = null;
  /** Whether an interface has ever had the address. Stays false for one that works without an interface, such as 0.0.0.0. */
  #wasOnInterface = false;

  /**
   * Starts the server, or waits for its address. Throws TsflannelError (exit 1) if the port is taken, or a required
   * address is missing.
   */
  static async open(options: HealthPortOptions): Promise<HealthPort> {
    const port = new HealthPort(options);
    await port.#listen();

    const mayWait = !options.requiresAddress && isAddressMissing(port.#failure);
    if (port.#server === null && !mayWait) {
      await port.close();
      throw port.#failure;
    }
    await port.recheck();
    return port;
  }

  private constructor(options: HealthPortOptions) {
    super({ log: options.log, intervalMs: CHECK_MS });
    this.#options = options;
  }

  override get problems(): readonly Problem[] {
    const { ip, port, host } = this.#options;
    // A listening socket stays open when its address is removed, and works again once the address is back.
    const isLost = this.#server !== null && this.#wasOnInterface && !host.addresses.has(ip);
    return isLost ? [problem('metrics-not-served', { ip, port, reason: null })] : super.problems;
  }

  override async close(): Promise<void> {
    await super.close();
    await this.#server?.close();
  }

  protected async find(): Promise<readonly Problem[]> {
    const { ip, port, host } = this.#options;
    await this.#listen();
    this.#wasOnInterface ||= host.addresses.has(ip);
    if (this.#server !== null) return [];

    const reason = isAddressMissing(this.#failure) ? null : listenFailure(causeOf(this.#failure));
    return [problem('metrics-not-served', { ip, port, reason })];
  }

  async #listen(): Promise<void> {
    try {
      this.#server ??= await serveHealth(this.#options);
    } catch (error) {
      this.#failure = error;
    }
  }
}

function causeOf(error: unknown): unknown {
  return error instanceof Error ? error.cause : error;
}

function isAddressMissing(error: unknown): boolean {
  return isSystemError(causeOf(error), ...MISSING_ADDRESS);
}
