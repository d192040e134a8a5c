/** Tells which path packets take on a host, by an administrator's rule that counts those that pass the firewall. */
import { Agent } from './agent.ts';
import type { Echo } from './echo.ts';
import { until } from './eventually.ts';
import type { Namespace } from './namespace.ts';

/** Like ufw and firewalld, the table drops invalid packets. Tests add rules to `early` and `late`. */
const ADMIN_TABLE = `table inet admin {
  counter forwarded {}
  chain seen { type filter hook forward priority 0; ct state invalid drop; meta l4proto { tcp, udp } counter name forwarded; }
  chain nat { type nat hook prerouting priority -100; }
  chain early { type filter hook forward priority 5; }
  chain late { type filter hook postrouting priority 2147483600; }
}`;
const ECHOES = 20;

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

/** The number of packets that pass the host's firewall during some echoes; null if an echo is lost. */
async function filtered(host: Namespace, echo: Echo): Promise<number | null> {
  const count = async (): Promise<number> =>
    Number(/packets (\d+)/.exec(await host.run(['nft', 'list counter inet admin forwarded']))?.[1]);
  const before = await count();
  return (await echo.echoesTimes(ECHOES)) ? (await count()) - before : null;
}

/** Waits until both directions of the connection bypass the firewall, but for the packets that renew its verdict. */
export function becomesFast(host: Namespace, echo: Echo): Promise<void> {
  return until(
    'the connection takes the fast path',
    async () => ((await filtered(host, echo)) ?? ECHOES) < ECHOES / 2,
  );
}

/** Whether every packet passes the firewall, for several times as many packets as a connection needs to be cached. */
export async function staysOrdinary(host: Namespace, echo: Echo): Promise<boolean> {
  for (let round = 0; round < 3; round++) if (((await filtered(host, echo)) ?? 0) < 2 * ECHOES) return false;
  return true;
}
