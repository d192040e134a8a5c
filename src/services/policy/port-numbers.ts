/**
 * Puts the interface index of a bridge port into nftables sets, as a number that no interface has. Pure.
 *
 * nft lists an interface's own index as its name, and refuses the name of a missing interface. A ruleset that an
 * administrator has saved would then not load at the next boot, and the host would have no firewall.
 */

const OFFSET = 2 ** 30;

/** The expressions for the number of a frame's input and output port. Their type is `iface_index`. */
export const INPUT_PORT = `iif | ${OFFSET}`;
export const OUTPUT_PORT = `oif | ${OFFSET}`;

export function portNumber(index: number): number {
  return index | OFFSET;
}
