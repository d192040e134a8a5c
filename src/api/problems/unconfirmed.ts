/**
 * The messages of `status`, `why` and `connections` for packets that are dropped because two hosts cannot exchange
 * container lists. Pure.
 */

export const LIST_EXCHANGE_FIX: string =
  'Start the agent there and that of a voter, or upgrade it. Without a voter, both firewalls must accept ' +
  "the agents' TCP port (6473 by default) from the other host or from the container network.";

export function unconfirmedText(network: string, client: string, server: string, host: string): string {
  return `Network ${network} drops packets from ${client} to ${server}, because a container has a new address that host ${host} has not confirmed.`;
}

export function withoutListText(host: string): string {
  return `This host gets no updates about the containers on ${host}, which drops the packets of those that have changed their address since.`;
}
