/** A named network has routes to other hosts only while its rules are in place: through restarts, flushes and refused tables. */
import { describe, expect, test, vi } from 'vitest';
import { becomes } from '../../../lab/eventually.ts';
import { type Hosts, useCluster } from '../../../support/in-process/test-cluster.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const ISOLATION = 'tsflannel-networks';
/** The slices of host a on the first and the second network. */
const SHOP_SLICE = '10.6.1.0/24';
const BLOG_SLICE = '10.7.1.0/24';

let hosts: Hosts<'a' | 'b'>;

testsAreSteps();
useCluster(['a', 'b'], async (started) => {
  hosts = started;
  await hosts.a.text('network create shop');
  await routes([SHOP_SLICE]);
});

const routedSlices = () =>
  hosts.b.system.kernel.routes
    .map(({ dst }) => `${dst}`)
    .filter((dst) => [SHOP_SLICE, BLOG_SLICE].includes(dst));
const routes = (slices: readonly string[]) => becomes('the routes of b', () => routedSlices().sort(), slices);

/** Waits until b's status has a problem with this text. */
function reports(text: string): Promise<unknown> {
  const texts = async () => (await hosts.b.problems()).map((problem) => problem.text).join('\n');
  return becomes('the problems of b', texts, expect.stringContaining(text));
}

describe('a starting agent', () => {
  /** Restarts b after a script has changed its rules. Resolves with the routes that it had when it first wrote a table. */
  async function routesBeforeRules(script: string | null): Promise<readonly string[] | undefined> {
    const { b } = hosts;
    await b.stop();
    if (script !== null) b.nftables.load(script);
    // Every start then has a table to write.
    b.nftables.load(`delete table arp ${ISOLATION}`);
    let seen: readonly string[] | undefined;
    const run = b.nftables.run.bind(b.nftables);
    using _ = vi.spyOn(b.nftables, 'run').mockImplementation((argv, input) => {
      if (input?.includes(ISOLATION)) seen ??= routedSlices();
      return run(argv, input);
    });
    await b.start();
    await routes([SHOP_SLICE]);
    return seen;
  }

  test('keeps the routes of the previous one while the isolation table is intact', async () => {
    expect(await routesBeforeRules(null)).toEqual([SHOP_SLICE]);
  });

  test.each([
    ['deleted', `delete table ip ${ISOLATION}`],
    ['emptied', `flush table ip ${ISOLATION}`],
  ])('withdraws them until it has written a table that was %s', async (_, script) => {
    expect(await routesBeforeRules(script)).toEqual([]);
  });
});

describe('when nft refuses a table', () => {
  test('a new network stays closed, and the earlier one keeps its routes', async () => {
    const { a, b } = hosts;
    b.nftables.refuses = /tsflannel-networks.*10\.7\./s;
    await a.run('network create blog');
    await reports('for a new network, so it is closed on this host');
    expect(routedSlices()).toEqual([SHOP_SLICE]);
    expect(b.docker.networks.map(({ Name }) => Name)).not.toContain('blog');
  });

  test('the network opens once its rules are accepted', async () => {
    const { b } = hosts;
    b.nftables.refuses = null;
    await routes([SHOP_SLICE, BLOG_SLICE]);
    await becomes('the status of b', () => b.status(), { problems: [] });
  });

  test('a network whose policy is not in place is cut off from other hosts', async () => {
    const { a, b } = hosts;
    b.nftables.refuses = /tsflannel-restricted/;
    await a.run('network update blog --policy enforce --yes');
    await reports('their networks are cut off from other hosts');
    await routes([SHOP_SLICE]);
    b.nftables.refuses = null;
    await routes([SHOP_SLICE, BLOG_SLICE]);
  });

  test('all networks are closed if their isolation cannot be restored after a flush', async () => {
    const { b } = hosts;
    b.nftables.refuses = /table ip tsflannel-networks \{.*type nat hook/s;
    b.nftables.load('flush ruleset');
    await reports('so these networks are closed on this host');
    await routes([]);
    expect(b.nftables.text(ISOLATION)).toContain('drop');
  });
});
