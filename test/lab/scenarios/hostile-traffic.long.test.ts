/** Whatever a non-member sends to its port, an agent stays up and small, and the cluster does not notice. */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { describe, expect, test } from 'vitest';
import { readOnce, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import { type Cluster, fourHosts, healthy, startVoters } from '../../support/lab/cluster.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { repository } from '../../support/repository.ts';

const PORT = 6473;
const GROWTH_BYTES_MAX = 15 * 1024 * 1024;

/** A program for the non-member's host. Its bytes are a hash chain from a seed, so that a failure can be replayed. */
const prelude = (seed: string): string => `
  const { createHash } = require('node:crypto');
  let state = ${JSON.stringify(seed)};
  const bytes = (length) => {
    const parts = [];
    for (let have = 0; have < length; have += 32) parts.push((state = createHash('sha256').update(state).digest()));
    return Buffer.concat(parts).subarray(0, length);
  };`;

const datagrams = (seed: string, target: string, count: number): string => `${prelude(seed)}
  const socket = require('node:dgram').createSocket('udp4');
  (async () => {
    for (let i = 0; i < ${count}; i++) {
      const datagram = bytes(i % 1473);
      // One in four begins with small numbers, as the header of a valid datagram does.
      if (i % 4 === 0) for (let at = 0; at < Math.min(8, datagram.length); at++) datagram[at] %= 4;
      await new Promise((done) => socket.send(datagram, ${PORT}, '${target}', done));
    }
    socket.close();
  })();`;

/** Half of the connections speak no TLS; the others do, without a certificate, and send garbage inside. */
const connections = (seed: string, target: string, count: number): string => `${prelude(seed)}
  const net = require('node:net');
  const tls = require('node:tls');
  const one = (i) => new Promise((done) => {
    const options = { host: '${target}', port: ${PORT}, rejectUnauthorized: false, minVersion: 'TLSv1.3' };
    const socket = i % 2 === 0 ? net.connect(options) : tls.connect(options);
    socket.on('error', () => undefined).on('close', done);
    socket.once(i % 2 === 0 ? 'connect' : 'secureConnect', () => {
      socket.write(bytes(1 + (i * 37) % 4000));
      // Some hang up, the others wait to be hung up on.
      if (i % 3 === 0) socket.destroy();
    });
    setTimeout(() => socket.destroy(), 15_000).unref();
  });
  (async () => {
    for (let i = 0; i < ${count}; i += 20) await Promise.all(Array.from({ length: 20 }, (_, j) => one(i + j)));
  })();`;

/** Joins with a secret that is wrong, from ten addresses, until it is stopped. Prints each `too-many-attempts`. */
const wrongSecrets = (target: string, tokenId: string): string => `(async () => {
  const { connectAnonymous } = await import('${pathToFileURL(join(repository, 'dist/raft/index.js'))}');
  const request = Buffer.from(JSON.stringify({
    method: 'join', requestId: 'r'.repeat(36), tokenId: '${tokenId}', secret: 's'.repeat(43), publicKey: 'a'.repeat(60),
    proof: 'b'.repeat(88), name: 'x', address: '10.99.1.70', port: 6473, role: null, featureLevel: 99 }));
  const one = async (localAddress) => {
    for (;;) {
      try {
        const session = await connectAnonymous({ host: '${target}', port: ${PORT} }, { verify: () => true, localAddress });
        for (;;) {
          const { refusal } = JSON.parse(Buffer.from(await session.request(request)));
          if (refusal.code === 'too-many-attempts') console.log(refusal.code);
        }
      } catch {}
    }
  };
  for (let i = 0; i < 40; i++) one('10.99.1.' + (70 + (i % 10)));
})();`;

function residentBytes(agent: Agent): number {
  const status = readFileSync(`/proc/${agent.program.pid}/status`, 'utf8');
  return Number(/VmRSS:\s+(\d+) kB/.exec(status)?.[1]) * 1024;
}

describe('hostile traffic from a non-member on the L2', () => {
  let cluster: Cluster;
  let nonMember: Host;
  let late: Host;

  useLab(async (lab) => {
    const { a, b, c, d, near } = await fourHosts(lab);
    late = d;
    cluster = await startVoters([a, b, c]);
    nonMember = await lab.host('stranger', { l2: near, address: '10.99.1.66/24' });
  });

  const attack = async (program: string): Promise<void> => {
    await nonMember.run([process.execPath, '-e', program], { timeoutMs: 150_000 });
  };

  test.each([
    ['10,000 random datagrams', datagrams, 10_000],
    ['1,000 garbage TLS connections', connections, 1_000],
  ])('%s: every agent stays up with low memory use, and no election is held', async (_, program, count) => {
    const terms = () => Promise.all(cluster.agents.map(async (each) => (await each.status()).raft.term));
    for (const agent of cluster.agents) {
      const target = agent.host.address;
      await attack(program(`warm-up ${target}`, target, count));
      const termsBefore = await readOnce(terms());
      const before = residentBytes(agent);
      await attack(program(`seed ${target}`, target, count));
      expect(agent.program.running).toBe(true);
      await until(
        `${agent.host.name} is small again`,
        () => residentBytes(agent) - before <= GROWTH_BYTES_MAX,
      );
      expect(await readOnce(terms())).toEqual(termsBefore);
    }
  });

  test('during a flood of wrong tokens from ten addresses, a valid join succeeds and the leader stays', async () => {
    const a = cluster.agent('a');
    await a.ask('transferLeader', { node: 'a' });
    const { term } = (await readOnce(a.status())).raft;
    await nonMember.configure(Array.from({ length: 10 }, (_, n) => `address add 10.99.1.7${n}/24 dev eth0`));
    const tokenId = cluster.token.split('.')[1] ?? '';
    const flood = nonMember.start([process.execPath, '-e', wrongSecrets(a.host.address, tokenId)]);
    await flood.line(/too-many/);
    const joiner = new Agent(late);
    await joiner.join(cluster.token, [a.host.address], ['--timeout', '60s']);
    expect((await readOnce(a.status())).raft).toMatchObject({ term, role: 'leader' });
    await flood.stop('SIGKILL');
    expect(a.program.stderr.match(/join-refused/g)?.length, 'lines in the log').toBeLessThan(30);
  });

  test('afterwards the cluster is healthy and commits a change', async () => {
    await healthy(cluster.agents);
    expect(await cluster.agent('b').createToken()).toMatch(/^tsf1\./);
  });
});
