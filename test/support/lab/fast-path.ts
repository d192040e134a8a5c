/** Tells which path packets take on a host, by an administrator's rule that counts those that pass the firewall. */

import { randomBytes } from 'node:crypto';
import { on } from 'node:events';
import type { Socket } from 'node:net';
import { PACKETS_BEFORE_RECORD } from '../../../src/dataplane/fast-path/layout.ts';
import { becomes, until } from '../eventually.ts';
import { Agent } from './agent.ts';
import type { Echo } from './echo.ts';
import type { Namespace } from './namespace.ts';

/** Like ufw and firewalld, the table drops invalid packets. Tests add rules to `early` and `late`. */
const ADMIN_TABLE = `table inet admin {
  counter forwarded {}
  chain seen { type filter hook forward priority 0; ct state invalid drop; meta l4proto { tcp, udp } counter name forwarded; }
  chain early { type filter hook forward priority 5; }
  chain late { type filter hook postrouting priority 2147483600; }
}`;
const ECHOES = 20;
/** The echoes after which a connection is admitted, with some to spare. */
export const ECHOES_TO_QUALIFY: number = PACKETS_BEFORE_RECORD + 5;

/** An agent with only the capabilities of tsflannel.service, for which the eBPF verifier is stricter. */
export class ServiceAgent extends Agent {
  override commandLine(args: readonly string[]): readonly string[] {
    const capabilities = ['--bounding-set', '-all,+net_admin,+net_raw,+bpf', '--inh-caps', '-all'];
    return ['setpriv', ...capabilities, ...super.commandLine(args)];
  }
}

export async function addAdminTable(host: Namespace): Promise<void> {
  await host.run(['nft', ADMIN_TABLE]);
}

export async function filteredSoFar(host: Namespace): Promise<number> {
  return Number(/packets (\d+)/.exec(await host.run(['nft', 'list counter inet admin forwarded']))?.[1]);
}

/** The number of packets that pass the host's firewall during some echoes; null if an echo is lost. */
export async function filtered(host: Namespace, echo: Echo, echoes: number): Promise<number | null> {
  const before = await filteredSoFar(host);
  return (await echo.echoesTimes(echoes)) ? (await filteredSoFar(host)) - before : null;
}

/** Whether both directions of the connection bypass the firewall, but for the packets that renew its verdict. */
export async function isFast(host: Namespace, echo: Echo): Promise<boolean> {
  return ((await filtered(host, echo, ECHOES)) ?? ECHOES) < ECHOES / 2;
}

/** Keeps the connection busy until it takes the fast path. */
export function becomesFast(host: Namespace, echo: Echo): Promise<void> {
  return until(
    'the connection takes the fast path',
    async () => (await echo.echoesTimes(ECHOES_TO_QUALIFY)) && isFast(host, echo),
  );
}

/** Whether every packet passes the firewall, for more packets than a connection needs to be cached. */
export async function staysOrdinary(host: Namespace, echo: Echo): Promise<boolean> {
  for (const echoes of [ECHOES_TO_QUALIFY, ECHOES, ECHOES])
    if (((await filtered(host, echo, echoes)) ?? 0) < 2 * echoes) return false;
  return true;
}

/** What a host's VXLAN device has sent and received. */
export async function deviceCounters(
  host: Namespace,
): Promise<Record<'tx' | 'rx', Record<'packets' | 'bytes', number>>> {
  return JSON.parse(await host.ip('-json -stats link show flannel.1'))[0].stats64;
}

/** Whether a busy connection's packets pass a host's VXLAN device, in each direction. The agent's probes always do. */
export async function usesDevice(
  host: Namespace,
  echo: Echo,
): Promise<readonly [sent: boolean, received: boolean]> {
  const echoes = 3 * ECHOES;
  const before = await deviceCounters(host);
  if (!(await echo.echoesTimes(echoes))) throw new Error('an echo was lost');
  const after = await deviceCounters(host);
  return [
    after.tx.packets - before.tx.packets >= echoes / 2,
    after.rx.packets - before.rx.packets >= echoes / 2,
  ];
}

/** Keeps the connection busy until the host's fast path wraps and unwraps its packets. */
export async function skipsDevice(host: Namespace, echo: Echo): Promise<void> {
  await becomes('the use of the VXLAN device', () => usesDevice(host, echo), [false, false]);
}

/** Keeps the connection busy until both of its directions pass the host's VXLAN device. */
export async function returnsToDevice(host: Namespace, echo: Echo): Promise<void> {
  await becomes('the use of the VXLAN device', () => usesDevice(host, echo), [true, true]);
}

/** Sends random bytes from one end of a connection to the other. Rejects if others arrive. */
export async function transfer(from: Socket, to: Socket, bytes: number): Promise<void> {
  const sent = randomBytes(bytes);
  let arrived = 0;
  from.write(sent);
  for await (const [chunk] of on(to, 'data')) {
    if (!sent.subarray(arrived, arrived + chunk.length).equals(chunk))
      throw new Error(`wrong data after ${arrived} bytes`);
    arrived += chunk.length;
    if (arrived === bytes) return;
  }
}
