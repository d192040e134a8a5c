/**
 * The eBPF program that identifies the senders of DNS queries, on the real kernel. A container here is a process in a
 * cgroup that is named as Docker names it; test/docker/query-senders.test.ts has real ones.
 */
import { randomBytes, randomInt } from 'node:crypto';
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, expect, onTestFinished, test } from 'vitest';
import { QuerySenders } from '../../src/services/dns/senders/query-senders.ts';
import { run } from '../support/command.ts';
import { cgroupOf } from '../support/lab/leftovers.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { query } from '../support/samples/dns-query.ts';

const MOUNT = existsSync('/sys/fs/cgroup/cgroup.procs') ? '/sys/fs/cgroup' : '/sys/fs/cgroup/unified';
const MODULE = new URL('../../dist/src/services/dns/senders/query-senders.js', import.meta.url).href;
const [A, AAAA] = [1, 28];

/** Sends the messages on its input, one a line, and fails unless the last one arrives. */
const SEND = `
  const [type, to, connects, uid] = process.argv.slice(1);
  process.setuid(Number(uid));
  const messages = fs.readFileSync(0, 'utf8').split('\\n').map((line) => Buffer.from(line, 'hex'));
  const [server, client] = [dgram.createSocket('udp4'), dgram.createSocket(type)];
  server.on('message', (message) => message.equals(messages.at(-1)) && process.exit()).bind(0, async () => {
    const target = [server.address().port, to];
    if (connects === 'true') await new Promise((done) => client.connect(...target.splice(0), done));
    for (const message of messages) await new Promise((done) => client.send(message, ...target, () => setImmediate(done)));
  });`;

let namespace: Namespace;
let parent: string;
let senders: QuerySenders;

useLab(async (lab) => {
  namespace = await lab.namespace('a');
  parent = join(MOUNT, cgroupOf(join(lab.directory, 'a')));
  // To this clock, no query has just been sent.
  senders = new QuerySenders(() => process.hrtime.bigint() + 1_000_000_000n);
});
afterAll(() => senders?.[Symbol.dispose]());

const newId = (): string => randomBytes(32).toString('hex');
/** A query that no other test on this machine sends. */
const newQuery = (): Buffer => query(randomBytes(8).toString('hex'), A, { id: randomInt(65_536) });

function inCgroup(path: string, argv: readonly string[]): readonly string[] {
  mkdirSync(join(parent, path), { recursive: true });
  return ['sh', '-ec', 'echo $$ >"$0/cgroup.procs"; exec "$@"', join(parent, path), ...argv];
}

async function send(
  cgroup: string,
  messages: readonly Buffer[],
  { type = 'udp4', to = '127.0.0.11', connects = false, uid = 0 } = {},
): Promise<void> {
  const argv = namespace.command([process.execPath, '-e', SEND, type, to, `${connects}`, `${uid}`]);
  await run(inCgroup(cgroup, argv), { input: messages.map((message) => message.toString('hex')).join('\n') });
}

test.each([
  ['an unconnected socket', 'ID', {}],
  ['a connected socket of a user other than root', 'docker-ID.scope', { connects: true, uid: 65_534 }],
  ['an IPv6 socket, as Java uses', 'ID', { type: 'udp6', to: '::ffff:127.0.0.11' }],
  ['a cgroup deep inside the container', `ID/docker/${newId()}/1/2/3/4/5/6/7`, {}],
])('the DNS query tracker identifies the container that sends from %s', async (_, cgroup, options) => {
  const [id, message] = [newId(), newQuery()];
  await send(cgroup.replace('ID', id), [message], options);
  expect(senders.senderOf(message)).toEqual([id]);
});

test('DNS queries are distinguished only by id, type and full name', async () => {
  const id = newId();
  const stem = `${newId().slice(1)}.`.repeat(3) + 'x'.repeat(60);
  await send(id, [query(`${stem}a`, A, { id: 7 })]);
  expect(senders.senderOf(query(`${stem}a`, A, { id: 7, ednsBytes: 1_232 }))).toEqual([id]);
  expect(senders.senderOf(query(`${stem}b`, A, { id: 7 }))).toEqual([]);
  expect(senders.senderOf(query(`${stem}a`, AAAA, { id: 7 }))).toEqual([]);
  expect(senders.senderOf(query(`${stem}a`, A, { id: 8 }))).toEqual([]);
});

test('DNS responses, malformed messages and queries to other servers pass without being recorded', async () => {
  const [id, answered, elsewhere] = [newId(), newQuery(), newQuery()];
  const response = Buffer.from(answered).fill(0x81, 2, 3);
  const malformed = [Buffer.alloc(0), newQuery().subarray(0, 20), Buffer.alloc(600, 1)];
  await send(id, [response, ...malformed]);
  await send(id, [elsewhere], { to: '127.0.0.1' });
  for (const message of [answered, elsewhere, ...malformed]) expect(senders.senderOf(message)).toEqual([]);
});

test('all containers that sent the same DNS query are listed, or none if there are too many', async () => {
  const [ids, message] = [[newId(), newId(), newId()], newQuery()];
  await Promise.all(ids.map((id) => send(id, Array(5).fill(message))));
  expect(senders.senderOf(message).toSorted()).toEqual(ids.toSorted());
  const fourth = newId();
  await send(fourth, [message]);
  // The fourth has a slot of its own if a new period has just begun.
  expect([[], [...ids, fourth].toSorted()]).toContainEqual(senders.senderOf(message).toSorted());
});

test('a DNS query that a host process also sent is attributed to no container', async () => {
  const message = newQuery();
  await Promise.all([send(newId(), [message]), send('cron.service', [message])]);
  expect(senders.senderOf(message)).toEqual([]);
});

test("a DNS query's sender is recorded until Docker's last retry, and for at most ten seconds", async () => {
  let nowNs = 0n;
  const second = new QuerySenders(() => nowNs);
  onTestFinished(() => second[Symbol.dispose]());
  const [id, message, before] = [newId(), newQuery(), process.hrtime.bigint()];
  await send(id, [message]);
  const after = process.hrtime.bigint();
  nowNs = before + 9_900_000_000n > after ? before + 9_900_000_000n : after;
  expect(second.senderOf(message)).toEqual([id]);
  nowNs = after + 10_000_000_000n;
  expect(second.senderOf(message)).toEqual([]);
});

test('a container that has just sent a DNS query wins over one that used its id earlier', async () => {
  let nowNs = 0n;
  const second = new QuerySenders(() => nowNs);
  onTestFinished(() => second[Symbol.dispose]());
  const [earlier, later, message] = [newId(), newId(), newQuery()];
  await send(earlier, [message]);
  await delay(100); // ages the first record
  const before = process.hrtime.bigint();
  await send(later, [message]);
  const after = process.hrtime.bigint();
  // The exact time of the second query is not known, so the clock steps across it.
  const seen: (readonly string[])[] = [];
  for (nowNs = before; nowNs < after + 200_000_000n; nowNs += 50_000_000n)
    seen.push(second.senderOf(message));
  // Only once, since a record stands for one query.
  expect(seen.filter((ids) => ids.join() === later)).toHaveLength(1);
  expect(seen.at(-1)).toEqual([earlier, later]);
});

test("a DNS query flood does not evict another container's record", async () => {
  let nowNs = 0n;
  const second = new QuerySenders(() => nowNs);
  onTestFinished(() => second[Symbol.dispose]());
  const [quiet, noisy, message, last] = [newId(), newId(), newQuery(), newQuery()];
  await send(quiet, [message]);
  const beforeFlood = process.hrtime.bigint();
  await send(noisy, [...Array.from({ length: 30_000 }, (_, id) => query('flood', A, { id })), last]);
  nowNs = process.hrtime.bigint();
  expect(second.senderOf(last)).toEqual([noisy]);
  nowNs = beforeFlood;
  expect(second.senderOf(message)).toEqual([quiet]);
});

test("the eBPF query tracker coexists with another agent's, and leaves it attached when disposed", async () => {
  const second = new QuerySenders();
  const [id, early, late] = [newId(), newQuery(), newQuery()];
  await send(id, [early]);
  expect([senders.senderOf(early), second.senderOf(early)]).toEqual([[id], [id]]);
  second[Symbol.dispose]();
  await send(id, [late]);
  expect([senders.senderOf(late), second.senderOf(late)]).toEqual([[id], []]);
});

/** Sends a query from a new container below the mount, and prints who sent it, or why that is unknown. */
const AGENT = `
  const [id, hex] = process.argv.slice(1);
  import('${MODULE}').then(({ QuerySenders }) => {
    const senders = new QuerySenders();
    fs.mkdirSync('/sys/fs/cgroup/' + id);
    fs.writeFileSync('/sys/fs/cgroup/' + id + '/cgroup.procs', '0');
    const message = Buffer.from(hex, 'hex');
    dgram.createSocket('udp4').unref().send(message, 53, '127.0.0.11', () => console.log(...senders.senderOf(message)));
  }).catch(({ refusal }) => console.log(refusal.text, refusal.fix));`;
const MOUNTED = 'mount -t cgroup2 none /sys/fs/cgroup';
const BELOW_MOUNT = `${MOUNTED}; mkdir /sys/fs/cgroup/agent; echo $$ >/sys/fs/cgroup/agent/cgroup.procs`;

test.each([
  [
    'the DNS query tracker works with CAP_BPF and CAP_NET_ADMIN in a cgroup namespace',
    BELOW_MOUNT,
    ',+bpf',
    /^[0-9a-f]{64}\n$/,
  ],
  ['the DNS query tracker names a missing capability', BELOW_MOUNT, '', /EPERM\. Give the agent CAP_BPF/],
  [
    'the DNS query tracker reports that cgroup v2 is missing',
    'true',
    ',+bpf',
    /cgroup v2 is not mounted.* Boot the host with/,
  ],
  [
    'the DNS query tracker reports that its container hides the other cgroups',
    MOUNTED,
    ',+bpf',
    /only the agent's own cgroup.*volume/,
  ],
])('%s', async (_, setup, capability, output) => {
  const argv = namespace.command([
    ...['unshare', '--cgroup', 'sh', '-ec', `${setup}; exec "$@"`, 'sh'],
    ...['setpriv', `--bounding-set=-all,+net_admin${capability}`, '--inh-caps=-all'],
    ...[process.execPath, '-e', AGENT, newId(), newQuery().toString('hex')],
  ]);
  expect(await run(inCgroup(newId(), argv))).toMatch(output);
});
