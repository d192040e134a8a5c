/**
 * Keeps the health server on the address of `--healthz-ip`. A host may boot with another address, or get it
 * late from DHCP or a VPN. The agent then runs without the server, because monitoring must not keep the network down.
 */
import { problem } from '../../api/problems/catalogue.ts';
import { ProblemLog } from '../../api/problems/problem-log.ts';
import type { Problem } from '../../api/status.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type HttpServer, listenFailure } from '../../lib/http-server.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { Ip } from '../../lib/net/ip.ts';
import { type HealthServerOptions, serveHealth } from './health-server.ts';

const CHECK_MS = 5_000;
/** The second is the error for any IPv6 address on a kernel that has booted without IPv6. */
const MISSING_ADDRESS: readonly unknown[] = ['EADDRNOTAVAIL', 'EAFNOSUPPORT'];

export interface HealthPortOptions extends HealthServerOptions {
  /** Whether a missing address fails the start. On a new host it is most likely mistyped. */
  readonly requiresAddress: boolean;
  readonly host: { readonly addresses: ReadonlySet<Ip> };
  readonly log: Log;
}

export class HealthPort {
  readonly #options: HealthPortOptions;
  readonly #log: ProblemLog;
  readonly #worker: Worker;
  #server: HttpServer | null = null;
  /** Why the last attempt to listen has failed. */
  #failure: unknown = null;
  /** Stays false for an address that works without being on an interface, such as 0.0.0.0. */
  #wasOnInterface = false;

  /** Throws TsflannelError (exit 1) if the port is taken, or a required address is missing. */
  static async open(options: HealthPortOptions): Promise<HealthPort> {
    const port = new HealthPort(options);
    await port.#listen();

    const mayWait = !options.requiresAddress && isAddressMissing(port.#failure);
    if (port.#server === null && !mayWait) {
      await port.close();
      throw port.#failure;
    }
    port.#report();
    return port;
  }

  private constructor(options: HealthPortOptions) {
    this.#options = options;
    this.#log = new ProblemLog(options.log);
    this.#worker = new Worker({
      run: async () => {
        await this.#listen();
        this.#report();
      },
      intervalMs: CHECK_MS,
      onError: (error) => {
        throw error;
      },
    });
  }

  get problems(): readonly Problem[] {
    const { ip, port, host } = this.#options;
    if (this.#server === null) {
      const reason = isAddressMissing(this.#failure) ? null : listenFailure(causeOf(this.#failure));
      return [problem('metrics-not-served', { ip, port, reason })];
    }

    // The socket outlasts its address, and works again when that returns.
    const isLost = this.#wasOnInterface && !host.addresses.has(ip);
    return isLost ? [problem('metrics-not-served', { ip, port, reason: null })] : [];
  }

  async close(): Promise<void> {
    await this.#worker.close();
    await this.#server?.close();
  }

  async #listen(): Promise<void> {
    try {
      this.#server ??= await serveHealth(this.#options);
    } catch (error) {
      this.#failure = error;
    }
  }

  #report(): void {
    const { ip, host } = this.#options;
    this.#wasOnInterface ||= host.addresses.has(ip);
    this.#log.update(this.problems);
  }
}

function causeOf(error: unknown): unknown {
  return error instanceof Error ? error.cause : error;
}

function isAddressMissing(error: unknown): boolean {
  const cause = causeOf(error);
  return cause instanceof Error && 'code' in cause && MISSING_ADDRESS.includes(cause.code);
}
