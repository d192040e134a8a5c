/** `status` names the firewall rules that another program keeps changing. */
import { test } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { testCluster } from '../../../support/in-process/test-cluster.ts';

const BOTH = /nftables table ip tsflannel.*chains in iptables/;

test('status names the tables and iptables chains that were repaired five times, but not for new bridges', async () => {
  const { a } = await testCluster(['a']);
  const iptables = a.system.iptables[4];
  const repair = (): Promise<void> => a.agent.network.dataPlane.flush();
  for (let network = 0; network < 5; network++) {
    await repair();
    a.docker.createNetwork(`project${network}`, `172.${20 + network}.0.0/16`);
    iptables.change('filter', '-I DOCKER-USER 1 -j RETURN');
    await repair();
  }
  await becomes('the status', () => a.status(), { problems: [] });

  const isReported = (): boolean => a.agent.network.dataPlane.problems.some(({ text }) => BOTH.test(text));
  for (let round = 0; round < 10 && !isReported(); round++) {
    a.nftables.load('insert rule ip tsflannel tsf-prerouting iifname "wt0" accept');
    iptables.change('filter', '-I TSFLANNEL-FORWARD 1 -j ACCEPT');
    await repair();
  }
  await becomes('the status', () => a.status(), {
    health: 'healthy',
    problems: [{ code: 'firewall-contested', text: BOTH }],
  });

  // Constant repairs are an error.
  const isError = (): boolean =>
    a.agent.network.dataPlane.problems.some(({ severity }) => severity === 'error');
  for (let round = 0; round < 40 && !isError(); round++) {
    a.nftables.load('insert rule ip tsflannel tsf-prerouting iifname "wt0" accept');
    await repair();
  }
  await becomes('the status', () => a.status(), {
    health: 'degraded',
    problems: [{ code: 'firewall-contested', text: /almost every second/ }],
  });
});
