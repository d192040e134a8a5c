/** The label `io.tsflannel.prefer-local`: where each host's rules send new connections, and what commands say about it. */
import { expect, test } from 'vitest';
import { becomes, passes } from '../../support/eventually.ts';
import { useCluster } from '../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../support/in-process/test-host.ts';
import { testsAreSteps } from '../../support/steps.ts';

const LABEL = 'io.tsflannel.prefer-local';

let a: TestHost;
let b: TestHost;
const addresses = new Map<string, string>();

useCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create shop');
  await a.runContainer('web', { networks: ['shop'] });
});
testsAreSteps();

async function runReplica(host: TestHost, name: string, value: string, health = 'healthy'): Promise<void> {
  const { address } = await host.docker.run(name, {
    networks: ['shop'],
    listens: [80],
    labels: { 'io.tsflannel.service': 'backend', [LABEL]: value },
    inspection: { State: { Health: { Status: health } } },
  });
  addresses.set(address, name);
}

/** Waits until the host's destination NAT leads to exactly these replicas. */
async function connectsTo(host: TestHost, names: string): Promise<void> {
  const targets = (): string => {
    const found = host.nftables.text('tsflannel-services').matchAll(/(?:dnat to|\d :) (10\.[\d.]+)/g);
    return [...new Set([...found].map(([, ip = '']) => addresses.get(ip)))].sort().join(' ');
  };
  await becomes(`the targets of ${host.name}`, targets, names);
}

test('one labelled replica confines its own host to the replicas there, and no other host', async () => {
  await runReplica(a, 'a1', '');
  await runReplica(b, 'b1', 'false');
  await connectsTo(a, 'a1 b1');
  await runReplica(a, 'a2', 'true');
  await connectsTo(a, 'a1 a2');
  await connectsTo(b, 'a1 a2 b1');
});

test('commands show the other replicas as standby, and why does not test them', async () => {
  await passes('the commands agree with the rules', async () => {
    expect(await a.text('service ls')).toMatch(/a1@a\s+a2@a\s+b1@b \(standby\)/);
    expect(await a.text('service inspect backend')).toMatch(/b1 .* no \(standby\)/);
    expect(await a.text('why backend:80')).toContain('Replicas on other hosts were not tested');
    expect(await b.text('service ls')).not.toContain('(');
  });
  await becomes('the replicas', () => a.ask('serviceInspect', { service: 'backend' }), {
    replicas: [{ active: true }, { active: true }, { active: false, standby: true }],
  });
});

test('a drained host uses the replicas of other hosts', async () => {
  await a.ask('memberDrain', { node: 'a', drained: true });
  await connectsTo(a, 'b1');
  await a.ask('memberDrain', { node: 'a', drained: false });
  await connectsTo(a, 'a1 a2');
});

test('the preference ends when the labelled replica stops', async () => {
  a.docker.stopContainer('a2');
  await connectsTo(a, 'a1 b1');
});

test('a healthy replica elsewhere comes before an unhealthy local one', async () => {
  await runReplica(a, 'a3', 'true', 'unhealthy');
  await connectsTo(a, 'a1');
  a.docker.stopContainer('a1');
  await connectsTo(a, 'b1');
});
