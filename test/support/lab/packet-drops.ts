/** Makes a switch or a host of the lab drop packets, as the policy of a network or of an operator would. */
import type { Namespace } from './namespace.ts';

/** Removes the rules again. */
export type Heal = () => Promise<void>;

/** Matches frames with addresses of containers, which a cloud's source and destination check drops. */
export const CONTAINER_FRAMES: readonly string[] = [
  'ip saddr 10.5.0.0/16',
  'ip daddr 10.5.0.0/16',
  'ip6 saddr fd05::/48',
  'ip6 daddr fd05::/48',
];
export const TUNNEL_FRAMES: readonly string[] = ['udp dport 8472'];

/** Has a switch drop the frames that meet any of the nft `matches`. */
export function dropOnSwitch(l2: Namespace, matches: readonly string[]): Promise<Heal> {
  return drop(l2, 'bridge', 'forward', matches);
}

/** Has a host drop the packets that meet any of the nft `matches`, in chain `drops` of the table `inet faults`. */
export function dropOnHost(
  host: Namespace,
  hook: 'prerouting' | 'input' | 'forward' | 'output',
  matches: readonly string[],
): Promise<Heal> {
  return drop(host, 'inet', hook, matches);
}

async function drop(
  where: Namespace,
  family: string,
  hook: string,
  matches: readonly string[],
): Promise<Heal> {
  const rules = matches.map((match) => `${match} drop;`).join(' ');
  await where.run([
    'nft',
    `table ${family} faults { chain drops { type filter hook ${hook} priority 0; ${rules} }; }`,
  ]);
  return async () => {
    await where.run(['nft', 'delete', 'table', family, 'faults']);
  };
}
