/**
 * Asks the agents of other hosts over TCP whether they answer, what time it is and which feature level they know. One
 * connection each, all at the same time, for one second. It tells them nothing that is not public, and believes an
 * answer only if it comes from the holder of that node's key.
 */
import { connect } from 'node:net';
import type { KnownMember } from '../cluster/cluster-file.ts';
import { probe } from '../cluster/probe.ts';
import type { Member } from '../control/answers.ts';
import { deadline } from '../deadline.ts';
import { parseIp } from '../net/ip.ts';
import { nodeIdOf } from '../state/member.ts';
import type { Contact } from './host-record.ts';

const CONTACT_MS = 1_000;
/** The most members to ask. Members that are known from the disk come first; voters are among them. */
const CONTACTS_MAX = 32;

type Asked = Omit<Contact, 'outcome' | 'clockAheadMs' | 'featureLevel'>;

export async function askOthers(
  self: string | null,
  known: readonly KnownMember[],
  members: readonly Member[],
  port: number,
): Promise<readonly Contact[]> {
  return await Promise.all(membersToAsk(self, known, members, port).map(ask));
}

/** The members to ask, without this host. If a member's port is not known, it is taken to be the port of this host. */
function membersToAsk(
  self: string | null,
  known: readonly KnownMember[],
  members: readonly Member[],
  port: number,
): readonly Asked[] {
  const nameOf = (id: string): string => members.find((member) => member.id === id)?.name ?? id.slice(0, 8);
  const stored = known.map(({ nodeId, endpoint }) => ({ nodeId, host: endpoint.host, port: endpoint.port }));
  const others = members
    .filter(({ id }) => known.every(({ nodeId }) => nodeId !== id))
    .map(({ id, publicIp, publicIpv6, port: memberPort }) => ({
      nodeId: id,
      host: publicIp ?? publicIpv6 ?? '',
      port: memberPort ?? port,
    }));
  return [...stored, ...others]
    .filter(({ nodeId }) => nodeId !== self)
    .flatMap(({ nodeId, host, port: memberPort }) => {
      const ip = parseIp(host);
      return ip === undefined ? [] : [{ nodeId, name: nameOf(nodeId), ip, port: memberPort }];
    })
    .slice(0, CONTACTS_MAX);
}

async function ask(member: Asked): Promise<Contact> {
  const outcome = await connectTo(member);
  if (outcome !== 'answered') return { ...member, outcome, clockAheadMs: null, featureLevel: null };
  const endpoint = { host: member.ip, port: member.port };
  const sentMs = Date.now();
  const answer = await probe(
    endpoint,
    ({ publicKey }) =>
      nodeIdOf(publicKey.export({ format: 'der', type: 'spki' }).toString('base64')) === member.nodeId,
    deadline(CONTACT_MS),
  );
  const halfwayMs = (sentMs + Date.now()) / 2;
  return {
    ...member,
    outcome,
    clockAheadMs: answer === null ? null : Math.round(answer.timeMs - halfwayMs),
    featureLevel: answer?.featureLevel ?? null,
  };
}

function connectTo({ ip, port }: Asked): Promise<Contact['outcome']> {
  return new Promise((resolve) => {
    const socket = connect({ host: ip, port });
    const end = (outcome: Contact['outcome']): void => {
      clearTimeout(timer);
      socket.destroy();
      resolve(outcome);
    };
    const timer = setTimeout(() => end('silent'), CONTACT_MS);
    socket.once('connect', () => end('answered'));
    socket.once('error', (error: NodeJS.ErrnoException) =>
      end(error.code === 'ECONNREFUSED' ? 'refused' : error.code === 'ETIMEDOUT' ? 'silent' : 'unreachable'),
    );
  });
}
