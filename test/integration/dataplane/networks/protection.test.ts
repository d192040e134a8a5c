/** A named network has routes to other hosts only while its rules are in place: through restarts, flushes and refused tables. */
import { describe, expect, test, vi } from 'vitest';
import { becomes } from '../../../support/eventually.ts';
import { type Hosts, useCluster } from '../../../support/in-process/test-cluster.ts';
import { testsAreSteps } from '../../../support/steps.ts';

const ISOLATION = 'tsflannel-networks';
const RESTRICTIONS = 'tsflannel-restricted';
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
const hasTunnel = () => hosts.b.system.kernel.links.some(({ name }) => name === 'flannel.1');
const routes = (slices: readonly string[]) => becomes('the routes of b', () => routedSlices().sort(), slices);

/** Waits until b's status has a problem with this text. */
function reports(text: string): Promise<unknown> {
  const texts = async () => (await hosts.b.problems()).map((problem) => problem.text).join('\n');
  return becomes('the problems of b', texts, expect.stringContaining(text));
}

/** Restarts b after a script has changed its rules. Resolves with what `observe` gave when b first wrote a table. */
async function beforeRules<T>(script: string, observe: () => T): Promise<T | undefined> {
  const { b } = hosts;
  await b.stop();
  // Every start then has a table to write.
  b.nftables.load(`delete table arp ${ISOLATION}\n${script}`);
  let seen: T | undefined;
  const run = b.nftables.run.bind(b.nftables);
  using _ = vi.spyOn(b.nftables, 'run').mockImplementation((argv, input) => {
    if (input !== undefined && /^table \w+ tsflannel(-networks|-restricted)?$/m.test(input))
      seen ??= observe();
    return run(argv, input);
  });
  await b.start();
  return seen;
}

describe('a starting agent', () => {
  test('keeps the routes of the previous one while all tables are intact', async () => {
    expect(await beforeRules('', routedSlices)).toEqual([SHOP_SLICE]);
  });

  test.each([
    `delete table ip ${ISOLATION}`,
    `flush table ip ${ISOLATION}`,
    `flush chain ip ${ISOLATION} tsf-forward`,
    'flush table ip tsflannel',
  ])('withdraws them after "%s" until it has restored the table', async (script) => {
    expect(await beforeRules(script, routedSlices)).toEqual([]);
    await routes([SHOP_SLICE]);
  });

  test('keeps a VXLAN device that carries traffic while it restores the main table', async () => {
    expect(await beforeRules('flush ruleset', hasTunnel)).toBe(true);
  });

  test('creates the VXLAN device after the main table, and before it is ready', async () => {
    const { b } = hosts;
    await b.stop();
    b.system.kernel.removeLink('flannel.1');
    expect(await beforeRules('flush ruleset', hasTunnel)).toBe(false);
    expect(hasTunnel()).toBe(true);
    await routes([SHOP_SLICE]);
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

  test('a restricted network is cut off if its table cannot be restored after a flush', async () => {
    const { b } = hosts;
    b.nftables.refuses = /tsflannel-restricted \{/;
    b.nftables.load(`delete table ip ${RESTRICTIONS}`);
    await routes([SHOP_SLICE]);
    b.nftables.refuses = null;
    await routes([SHOP_SLICE, BLOG_SLICE]);
  });

  test('a restart leaves a restricted network its routes if the earlier table stays', async () => {
    const { b } = hosts;
    await b.stop();
    b.nftables.load(`add rule ip ${RESTRICTIONS} tsf-closed drop`);
    b.nftables.refuses = /tsflannel-restricted/;
    await b.start();
    await reports('Cannot update the rules of restricted networks');
    await b.agent.network.dataPlane.resync();
    expect(routedSlices().sort()).toEqual([SHOP_SLICE, BLOG_SLICE]);
    b.nftables.refuses = null;
    await b.restart();
  });
});

describe('a starting agent withdraws only the routes of a restricted network', () => {
  test.each([
    ['--policy enforce', `delete table ip ${RESTRICTIONS}`],
    ['--policy enforce', `flush table bridge ${RESTRICTIONS}`],
    ['--policy open --egress internet', `flush table ip ${RESTRICTIONS}`],
  ])('with %s after "%s"', async (options, script) => {
    await hosts.a.text(`network update blog ${options} --yes`);
    expect((await beforeRules('', routedSlices))?.sort()).toEqual([SHOP_SLICE, BLOG_SLICE]);
    expect(await beforeRules(script, routedSlices)).toEqual([SHOP_SLICE]);
    await routes([SHOP_SLICE, BLOG_SLICE]);
  });
});

describe('after a flush', () => {
  test('all networks are closed if their isolation cannot be restored', async () => {
    const { b } = hosts;
    b.nftables.refuses = /table ip tsflannel-networks \{.*type nat hook/s;
    b.nftables.load('flush ruleset');
    await reports('so these networks are closed on this host');
    await routes([]);
    expect(b.nftables.text(ISOLATION)).toContain('drop');
  });
});
