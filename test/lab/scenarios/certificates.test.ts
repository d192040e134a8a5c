/** The CA and the certificates of hosts are replaced while everything runs, and an old key is of no use afterwards. */
import { X509Certificate } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { certificateDigest, parseToken } from '../../../src/cluster/admission/token.ts';
import {
  certificateNames,
  certificatesOf,
  isKeyOf,
  issue,
} from '../../../src/cluster/certificates/certificate-authority.ts';
import { keyOf } from '../../../src/cluster/certificates/credentials.ts';
import type { Membership } from '../../../src/cluster/cluster-file.ts';
import { becomes, eventually, until } from '../../support/eventually.ts';
import { Agent } from '../../support/lab/agent.ts';
import {
  type Cluster,
  containers,
  directPaths,
  fourHosts,
  type Hosts,
  joinCluster,
  leaderOf,
  routed,
  startVoters,
} from '../../support/lab/cluster.ts';
import type { Host, Lab } from '../../support/lab/lab.ts';
import { startTraffic } from '../../support/lab/probes.ts';
import { useLab } from '../../support/lab/use-lab.ts';

const YEAR_MS = 365 * 86_400_000;

function membership({ dataDir }: Agent): Membership {
  return JSON.parse(readFileSync(join(dataDir, 'cluster.json'), 'utf8'));
}

const caKey = ({ dataDir }: Agent): string => readFileSync(join(dataDir, 'ca.key'), 'utf8');

/** The digest by which a token names a CA. */
function digest(caCert: string): string {
  return certificateDigest(new X509Certificate(caCert).raw);
}

/** Waits until all agents have the same CA, which is not `old`, and the voters have its key; resolves with that CA. */
async function haveNewCa(agents: readonly Agent[], old: string): Promise<string> {
  return eventually(`a new CA on ${agents.map(({ host }) => host.name).join(', ')}`, async () => {
    const [first = '', ...others] = agents.map((agent) => membership(agent).caCert);
    const members = await (await leaderOf(agents)).members();
    const voters = agents.filter(({ host }) =>
      members.some(({ name, role }) => name === host.name && role === 'voter'),
    );
    const isOne = digest(first) !== digest(old) && others.every((caCert) => caCert === first);
    return isOne && voters.every((agent) => isKeyOf(caKey(agent), first)) ? first : undefined;
  });
}

/** The connections between this host and the other: address and port of both ends. */
async function connections(host: Host, to: Host): Promise<readonly string[]> {
  const lines = (await host.run(['ss', '-tnH', 'state', 'established'])).split('\n');
  const ends = lines.map((line) => line.split(/\s+/).slice(2, 4).join(' '));
  return ends.filter((line) => line.includes(to.address));
}

/** A TLS server with the key and certificate of a removed host. Prints "trusted" when a client sends it data. */
const IMPOSTOR = `
  const [, directory] = process.argv;
  const { readFileSync } = require('node:fs');
  const read = (name) => readFileSync(directory + '/' + name);
  const options = { key: read('impostor.key'), cert: read('impostor.pem'), minVersion: 'TLSv1.3' };
  require('node:tls')
    .createServer(options, (socket) => socket.on('error', () => undefined).once('data', () => console.log('trusted')))
    .on('tlsClientError', () => undefined)
    .listen(6473, () => console.log('listens'));`;

describe('after a voter is removed', () => {
  let lab: Lab;
  let hosts: Hosts;
  let cluster: Cluster;
  let learner: Agent;
  let staying: readonly Agent[];
  let stolen: Membership & { readonly privateKey: string };
  let nonMember: Agent;
  let newer: string;

  useLab(async (made) => {
    lab = made;
    hosts = await fourHosts(lab);
    cluster = await startVoters([hosts.a, hosts.b, hosts.c]);
    learner = await joinCluster(cluster, hosts.d);
    staying = [cluster.agent('a'), cluster.agent('b'), learner];
  });

  test('the other members get a new CA and certificates without losing a session or packet', async () => {
    const removed = cluster.agent('c');
    await until('the voters have the CA key', async () =>
      cluster.agents.every((agent) => isKeyOf(caKey(agent), membership(agent).caCert)),
    );
    const { privateKey } = JSON.parse(readFileSync(join(removed.dataDir, 'identity.json'), 'utf8'));
    stolen = { ...membership(removed), privateKey };
    const box = await containers(lab, staying);
    await directPaths(staying);
    const traffic = await startTraffic([
      [box('a'), box('b')],
      [box('d'), box('a')],
    ]);
    const pairs = [
      [hosts.a, hosts.b],
      [hosts.a, hosts.d],
      [hosts.b, hosts.d],
    ] as const;
    const before = await eventually('every pair has a session', async () => {
      const found = await Promise.all(pairs.map(([one, other]) => connections(one, other)));
      return found.every((sessions) => sessions.length > 0) ? found : undefined;
    });
    const processes = staying.map(({ program }) => program.pid);

    await cluster.agent('a').json(['member', 'remove', 'c']);
    await haveNewCa(staying, stolen.caCert);

    for (const [index, [one, other]] of pairs.entries()) {
      const after = await connections(one, other);
      const kept = before[index]?.filter((connection) => after.includes(connection));
      expect(kept, `${one.name} and ${other.name}`).not.toEqual([]);
    }
    expect(await traffic.lost()).toBe(0);
    expect(staying.map(({ program }) => [program.pid, program.running])).toEqual(
      processes.map((pid) => [pid, true]),
    );
    for (const agent of staying)
      await until(`${agent.host.name} has a certificate from the new CA`, () => {
        const { nodeCert, caCert: ca } = membership(agent);
        return new X509Certificate(nodeCert).verify(new X509Certificate(ca).publicKey);
      });
  });

  test('its keys can impersonate the cluster to a token from before the removal, but not to a newer one', async () => {
    const { directory } = hosts.c;
    writeFileSync(join(directory, 'impostor.key'), stolen.privateKey);
    writeFileSync(join(directory, 'impostor.pem'), `${stolen.nodeCert}${stolen.caCert}`);
    expect(await cluster.agent('c').stop()).toBe(0);
    const impostor = hosts.c.start([process.execPath, '-e', IMPOSTOR, directory]);
    await impostor.line(/^listens$/);
    nonMember = new Agent(
      await lab.host('e', { l2: hosts.near, address: '10.99.1.15/24', gateway: '10.99.1.1' }),
    );
    newer = await cluster.agent('a').createToken();
    expect(await nonMember.refused(['join', newer, hosts.c.address])).toMatchObject({
      code: 'wrong-cluster',
      exitCode: 6,
    });
    expect(impostor.stdout).not.toContain('trusted');
    // The older token must be deceived, or the refusal above would prove nothing.
    const deceived = nonMember.start(['join', cluster.token, hosts.c.address]);
    await impostor.line(/^trusted$/);
    await impostor.stop();
    await deceived.stop('SIGKILL');
    expect((await nonMember.cli(['down', '--purge', '--yes'])).code).toBe(0);
  });

  test('tokens from before and after the removal admit hosts through any member', async () => {
    await nonMember.join(newer, [hosts.d.address]);
    const again = cluster.agent('c');
    expect((await again.cli(['down', '--purge', '--yes'])).code).toBe(0);
    await again.join(cluster.token, [hosts.b.address]);
    staying = [...staying, nonMember, again];
    await routed(staying);
  });

  test('the cluster recovers when the leader is killed during CA rotation', async () => {
    const a = cluster.agent('a');
    const { caCert } = membership(a);
    await a.json(['member', 'remove', 'b']);
    await a.kill();
    staying = staying.filter((agent) => agent !== cluster.agent('b'));
    await a.agent();
    const made = await haveNewCa(staying, caCert);
    expect(certificatesOf(made).map(digest), 'tokens stay good').toEqual(
      expect.arrayContaining(certificatesOf(caCert).map(digest)),
    );
    const token = parseToken(await a.createToken());
    expect(token?.caDigest).toBe(digest(made));
  });

  test('a certificate that expired a year ago disconnects no host, and is renewed without a restart', async () => {
    const file = membership(learner);
    const certificate = new X509Certificate(file.nodeCert);
    const names = certificateNames(certificate);
    if (names === undefined) throw new Error('the certificate names no host');
    const nodeCert = issue({
      caCert: file.caCert,
      caKey: caKey(cluster.agent('a')),
      publicKey: keyOf(certificate),
      names,
      nowMs: Date.now() - 2 * YEAR_MS,
    });
    expect(await learner.stop()).toBe(0);
    writeFileSync(join(learner.dataDir, 'cluster.json'), JSON.stringify({ ...file, nodeCert }));
    await learner.agent();
    await until(
      'it has a new certificate',
      async () => Date.parse(new X509Certificate(membership(learner).nodeCert).validTo) > Date.now(),
    );
    await becomes('doctor', () => learner.doctor(), {
      problems: expect.not.arrayContaining(['D20 certificate-old']),
    });
  });
});
