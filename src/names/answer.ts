/** Answers a DNS query from the names of the container network. Pure. */
import { type Answer, type Question, readQuestion, TYPE, writeAnswer } from './message.ts';
import { fullNameOf, lookUpName, type NamedHost, reverseAddress } from './names.ts';

export interface Reply {
  readonly message: Buffer;
  /** The name that the public DNS is to be asked for first; null if nobody else can have it. */
  readonly publicName: string | null;
}

/** The reply to a DNS query; null if it is not about our names. The caller's own host is the first of `hosts`. */
export function replyTo(hosts: readonly NamedHost[], query: Buffer): Reply | null {
  const question = readQuestion(query);
  if (question === null) return null;
  const found = question.type === TYPE.ptr ? reverse(hosts, question) : null;
  if (found !== null) return { message: writeAnswer(query, question, found), publicName: null };
  const meaning = lookUpName(hosts, question.name);
  if (meaning === null) return null;
  const { addresses, mayBePublic } = meaning;
  const answer: Answer = addresses.length === 0 ? { kind: 'no such name' } : { kind: 'addresses', addresses };
  return { message: writeAnswer(query, question, answer), publicName: mayBePublic ? question.name : null };
}

function reverse(hosts: readonly NamedHost[], { name }: Question): Answer | null {
  const ip = reverseAddress(name);
  const found = ip === null ? null : fullNameOf(hosts, ip);
  return found === null ? null : { kind: 'name', name: found };
}
