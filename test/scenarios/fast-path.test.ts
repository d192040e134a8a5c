/** `--fast-path` where the kernel refuses flowtables. test/vm/fast-path.test.ts has a kernel that takes them. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { type Cluster, fourHosts, startCluster } from '../lab/cluster.ts';
import { eventually } from '../lab/eventually.ts';
import type { Container } from '../lab/lab.ts';
import { useLab } from '../lab/use-lab.ts';

/** An nft that fails at every flowtable, whichever kernel runs the tests. */
const NFT = `#!/bin/bash
PATH=\${PATH#*:} exec nft "$@" < <(sed -u 's/flow add @/flow add @missing-/')
`;

let cluster: Cluster;
let from: Container;
let to: Container;
useLab(async (lab) => {
  const { a, b } = await fourHosts(lab);
  cluster = await startCluster([a, b]);
  from = await cluster.agent('a').container(lab);
  to = await cluster.agent('b').container(lab);
});

test('status warns, no half of the fast path is left, and containers talk', async () => {
  const agent = cluster.agent('a');
  const { directory } = agent.host;
  writeFileSync(join(directory, 'nft'), NFT, { mode: 0o755 });
  await agent.stop();
  await agent.agent(['--fast-path'], { env: { PATH: `${directory}:${process.env['PATH']}` } });
  const problem = await eventually('the warning', async () =>
    (await agent.status()).problems.find(({ code }) => code === 'fast-path-unavailable'),
  );
  expect(problem).toMatchObject({ severity: 'warning', fix: expect.stringContaining('--fast-path=false') });
  expect(await agent.host.run(['nft', 'list', 'tables'])).not.toContain('fast');
  await from.run(['ping', '-c', '1', '-w', '30', to.address]);
});
