/** The conclusions of `tsflannel why` about a container that differs from what its runtime has set up. */
import type { Family } from '../../lib/net/ip.ts';
import type { Conclusion } from '../why.ts';
import { cause, unknown } from './conclusions.ts';
import { commandWord } from './definition.ts';
import { type FixedAddress, fixedAddressFix } from './network-advice.ts';
import { type SearchFault, searchFaultFix, searchFaultText } from './search-fault.ts';

function restartCommand(owner: string, client: string): string {
  const names = [...new Set([owner, client])].map((name) => commandWord(name, 'CONTAINER'));
  return `docker restart ${names.join(' ')}`;
}

export const SENDER_CAUSES = {
  stranded: (sidecar: string, owner: string): Conclusion =>
    cause(
      'no-route-here',
      `${sidecar} has no network. It uses that of ${owner} (network_mode), and has stayed in the namespace that ${owner} had before a restart.`,
      `Run "docker restart ${commandWord(sidecar, 'CONTAINER')}" on its host.`,
    ),
  /**
   * The client has lost its route or its interfaces. `owner` has the client's network namespace, and is
   * usually the client itself.
   */
  lostRoute: (client: string, owner: string, ip: string | null): Conclusion =>
    cause(
      'no-route-here',
      `${client} has lost ${ip === null ? 'its network interfaces' : `its route to ${ip}`}, as by a command inside the container.`,
      `Unless that is intended, run "${restartCommand(owner, client)}" on its host.`,
    ),
  noUpstream: (client: string, owner: string, name: string): Conclusion =>
    cause(
      'name-unresolved',
      `${client} cannot resolve ${name}: Docker forwards none of its DNS queries, because the host had no DNS server when ${owner} started.`,
      `Once the host's /etc/resolv.conf has a nameserver, run "${restartCommand(owner, client)}" there.`,
    ),
  rewrittenResolvConf: (client: string, name: string, server: string): Conclusion =>
    cause(
      'name-unresolved',
      `The /etc/resolv.conf of ${client} has ${server} in place of the container runtime's DNS server, so it cannot resolve ${name}.`,
      `Recreate ${client} without the mount or the program that replaces that file. For another upstream resolver, use the option dns.`,
    ),
  searchFails: (client: string, name: string, fault: SearchFault): Conclusion =>
    cause(
      'name-unresolved',
      `${client} cannot resolve ${name}. ${searchFaultText(fault)}`,
      searchFaultFix(client),
    ),
  outsideSlice: (container: string, host: string, network: string, fixed: FixedAddress): Conclusion =>
    cause(
      'container-outside-slice',
      `${container} has the fixed address ${fixed.address}, which is outside ${fixed.slice}, the slice of ${host} in network ${network}. That cuts it off from its host, other hosts and the internet.`,
      fixedAddressFix([{ ...fixed, container }]),
    ),
};

export const SENDER_INCONCLUSIVE = {
  noAddress: unknown('There is no address to examine.', 'Give an address.'),
  otherFamily: (name: string, tested: Family): Conclusion =>
    unknown(
      `${name} has no IPv${tested} address, and a name is tested with only one family.`,
      'Give its address.',
    ),
  /**
   * The client's DNS queries bypass tsflannel and go to `server`. If `server` is undefined, they may go through a
   * VPN.
   */
  ownResolver: (client: string, name: string, server: string | undefined): Conclusion =>
    unknown(
      server === undefined
        ? `${client} has a device of its own, as for a VPN, and its DNS queries may not pass tsflannel. It then cannot resolve ${name}.`
        : `${client} sends its DNS queries to ${server}, past tsflannel, so it depends on that server whether ${name} resolves. A resolver gets no short names of other hosts.`,
      `Test it with "docker exec ${commandWord(client, 'CONTAINER')} nslookup ${commandWord(name, 'NAME')}". If that fails, recreate ${client} without its own resolver, or use a fixed address.`,
    ),
  dnsOverTcp: (client: string, name: string): Conclusion =>
    unknown(
      `${client} has the option use-vc in its /etc/resolv.conf, which selects DNS over TCP, and tsflannel serves DNS only over UDP. So it cannot resolve ${name}, unless its programs ignore the option, as those with musl do.`,
      `Recreate ${client} without use-vc. The option comes from dns_opt (--dns-option), daemon.json or the host's /etc/resolv.conf.`,
    ),
  unlisted: (address: string, target: string): Conclusion =>
    unknown(
      `Neither Docker nor Podman lists a container with the address ${address}, so the agent cannot inspect that client, or tell how it reaches ${target}.`,
      'Test it from inside the client, for a pod with "kubectl exec". To examine the path between the hosts, give the address of a container or pod as the target.',
    ),
  irregularResolvConf: (client: string): Conclusion =>
    unknown(
      `The /etc/resolv.conf of ${client} has a nameserver line that glibc ignores, so its programs may resolve no names.`,
      'Remove the indentation of that line, a Windows line ending, or whatever touches the address.',
    ),
  searchesFirst: (client: string, name: string, domain: string): Conclusion =>
    unknown(
      `${client} looks up ${name}.${domain} before ${name}, because of the search domains in its /etc/resolv.conf, and so may get another machine's address.`,
      `Test it with "docker exec ${commandWord(client, 'CONTAINER')} getent hosts ${commandWord(name, 'NAME')}". If that is wrong, recreate ${client} without the search domain or the option ndots.`,
    ),
  nameIsItself: (client: string, name: string, ip: string): Conclusion =>
    unknown(
      `${name} leads to ${ip}, which is ${client} itself, where connections are not tested.`,
      'Test it from inside the container, with "docker exec".',
    ),
  besideFixedAddress: ({ text, fix }: Conclusion): Conclusion =>
    unknown(`${text} It may still reach the containers beside it, but its host cannot test that.`, fix),
  unchecked: ({ text }: Conclusion, client: string, parts: readonly string[]): Conclusion =>
    unknown(
      `${text} But the agent cannot read the ${parts.join(', ')} of ${client}, so they may lead elsewhere.`,
      `Test it from inside the container, with "docker exec". An agent in a container needs the host's pid namespace to read routes, and a container needs a restart after a file that is mounted into it was replaced.`,
    ),
  udpUntested: ({ text }: Conclusion, port: number): Conclusion =>
    unknown(
      `No policy or egress rule denies UDP port ${port}, but only a ping was tested. ${text}`,
      'Test the port from inside the client.',
    ),
};
