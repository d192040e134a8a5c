/** An address is announced, and opens to a returning owner, only once the kernel has bound it to that owner's port. */
import { expect, onTestFinished, test, vi } from 'vitest';
import { portNumber } from '../../../../src/services/policy/port-numbers.ts';
import { becomes } from '../../../support/eventually.ts';
import { useCluster } from '../../../support/in-process/test-cluster.ts';
import type { TestHost } from '../../../support/in-process/test-host.ts';

const POLICY = 'tsflannel-policy';

let a: TestHost;
let b: TestHost;

useCluster(['a', 'b'], async (hosts) => {
  ({ a, b } = hosts);
  await a.text('network create shop --share-labels traefik');
  await a.runContainer('old', { networks: ['shop'], labels: { 'traefik.enable': 'true' } });
});

/** Starts a container, and keeps nft from binding its port until `finish` is called. */
async function runWithSlowNft(name: string) {
  const [begun, finished] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const { exec } = a.system;
  const spy = vi.spyOn(a.system, 'exec').mockImplementation(async (argv, input) => {
    const pid = a.docker.running.find((each) => each.name === name)?.pid;
    if (pid !== undefined && input?.includes(`${portNumber(pid * 10)} . `)) {
      begun.resolve();
      await finished.promise;
    }
    return await exec(argv, input);
  });
  onTestFinished(() => {
    finished.resolve();
    spy.mockRestore();
  });
  const { address } = await a.docker.run(name, { networks: ['shop'], labels: { 'traefik.enable': 'true' } });
  await begun.promise;
  return { address, finish: () => finished.resolve() };
}

/** The containers that host a announces in DNS, and to proxies. */
function announced(): readonly (readonly (string | undefined)[])[] {
  const { containers = [], groups = [] } = a.agent.extras.services?.catalog.own ?? {};
  const shared = groups.flatMap((group) => group.containers.map(({ name }) => name));
  return [containers.map(({ names }) => names[0]), shared.sort()];
}

const both = (...names: readonly string[]) => [names, names];

test('a new container is announced after its port is bound, and the others stay announced meanwhile', async () => {
  const { finish } = await runWithSlowNft('site');
  expect(announced()).toEqual(both('old'));
  // Its own host's clients, and the container itself, need no binding.
  const own = a.agent.extras.services?.catalog.hosts.find(({ isOwn }) => isOwn);
  expect(own?.containers.map(({ names }) => names[0])).toEqual(['old', 'site']);
  finish();
  await becomes('the announced containers', announced, both('old', 'site'));
});

test('an address stays closed until it is bound to its returning owner', async () => {
  await b.stop();
  a.docker.removeContainer('site');
  const { address, finish } = await runWithSlowNft('site');
  const isClosed = (): boolean => a.nftables.text(POLICY, 'inet').includes(`ip daddr ${address} ip saddr`);
  expect(isClosed()).toBe(true);
  finish();
  await becomes('whether it is closed', isClosed, false);
  await b.start();
});

test('a container whose port is not found, or cannot be bound, is announced all the same', async () => {
  const search = vi.spyOn(a.system, 'findBridgePorts').mockResolvedValue([]);
  await a.runContainer('sandboxed', { networks: ['shop'] });
  search.mockRestore();
  a.nftables.refuses = /table bridge|element bridge/;
  await a.runContainer('unguarded', { networks: ['shop'] });
  expect(announced()[0]).toEqual(['old', 'site', 'sandboxed', 'unguarded']);
});
