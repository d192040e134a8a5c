/** The argument of `why`: an address, a container name or a host name, each with an optional TCP port. */
import type { WhyAnswer } from '../api/answers.ts';
import { PORT_MAX } from '../config/limits.ts';
import { EXIT, TsflannelError, type UserError, userError } from '../lib/errors.ts';
import { cidrBase, parseCidr } from '../lib/net/cidr.ts';
import { type Ip, ipFamily, parseIp } from '../lib/net/ip.ts';
import { requireOneOwner } from '../services/dns/resolve/ambiguous-name.ts';
import type { Context } from './context.ts';
import { usageError } from './usage-errors.ts';

/** `NAME`, `NAME:PORT` or `[IPv6]:PORT`. A DNS name has at most 253 characters and a final dot. */
const TARGET = /^(?:\[([\da-f:.]{1,64})\]|([\w.-]{1,254}))(?::(\d{1,5}))?$/i;

interface Target {
  readonly ip: Ip;
  readonly port?: number;
}

/** Asks the agent about a target, as the user wrote it. `node` is the host to test from. Throws TsflannelError. */
export async function askWhy(
  context: Context,
  text: string,
  from: Ip | null,
  node?: string,
): Promise<WhyAnswer> {
  const target = await resolveTarget(context, text, from);
  if (node !== undefined) return await context.ask('hostWhy', { ...target, from, node });
  const answer = await context.ask('why', { ...target, from });
  if (target.port !== undefined && answer.facts.here !== null && answer.facts.port === undefined)
    throw new TsflannelError(agentTooOld());
  return answer;
}

function agentTooOld(): UserError {
  const text = 'The running agent is an older version that cannot test ports.';
  return userError('not-understood', EXIT.failed, text, 'Restart the agent, or leave out the port.');
}

/** A name resolves in the family of `from`, if that is given. Throws TsflannelError; names need a running agent. */
async function resolveTarget(context: Context, text: string, from: Ip | null): Promise<Target> {
  const bare = parseIp(text);
  if (bare !== undefined) return { ip: bare };
  const [, bracketed, name = bracketed, digits] = TARGET.exec(text) ?? [];
  const port = digits === undefined ? undefined : Number(digits);
  if (name === undefined || (port !== undefined && (port < 1 || port > PORT_MAX)))
    throw usageError(
      `${JSON.stringify(text.slice(0, 128))} is not an address or name with an optional port (1 to ${PORT_MAX}).`,
      'Examples: 10.5.42.7, db, db:5432, [fd05::2]:80.',
    );
  const literal = parseIp(name);
  if (literal === undefined && (bracketed !== undefined || /^[\d.]+$/.test(name)))
    throw usageError(`"${name}" is not a valid IP address.`, 'Example: "tsflannel why 10.5.42.7".');
  const addresses = literal === undefined ? await addressesOf(context, name) : [literal];
  const ip = addresses.find((each) => from === null || ipFamily(each) === ipFamily(from)) ?? addresses[0];
  if (ip === undefined)
    throw usageError(
      `No container or host is named "${name}".`,
      'List them with "tsflannel names" and "tsflannel leases".',
    );
  return { ip, ...(port && { port }) };
}

/** The addresses of the container with this name, or else the first address of each subnet of the host. */
async function addressesOf(context: Context, name: string): Promise<readonly Ip[]> {
  const entries = await context.ask('names', { name, withUnreachable: true });
  requireOneOwner(name, entries);
  const [entry] = entries;
  if (entry && entry.kind !== 'host') return entry.addresses.flatMap((address) => parseIp(address) ?? []);
  const host = (entry?.nodeName ?? name).toLowerCase();
  const { data: leases } = await context.ask('leases', {});
  return leases
    .filter(
      ({ nodeName, state }) =>
        nodeName.toLowerCase() === host && state !== 'draining' && state !== 'reserved',
    )
    .flatMap(({ subnet, ipv6Subnet }) => [subnet, ipv6Subnet].flatMap((each) => parseCidr(each ?? '') ?? []))
    .map(cidrBase);
}
