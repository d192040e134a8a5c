import { expect, test, vi } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { useFakeHost } from '../../../support/cli-harness.ts';

const host = useFakeHost();
const WEB = {
  id: '00000000aa',
  name: 'web',
  subnet: toCidr('10.6.0.0/16'),
  internal: false,
  hosts: [],
  notices: [],
};

function running(project: string, service: string) {
  const networks = [{ name: 'web', kind: 'named', addresses: ['10.6.1.2'], names: [] }];
  const unknown = { id: null, image: null, health: null, exitCode: null };
  const place = { node: { id: 'a', name: 'a' }, stale: false, networks, ports: [] };
  return { name: `${project}-${service}-1`, project, service, state: 'running', ...unknown, ...place };
}

async function startAgent(stored = {}, containers = [running('blog', 'app'), running('edge', 'traefik')]) {
  const networkUpdate = vi.fn(async (params) => ({ ...WEB, ...params }));
  const document = { restricted: false, truncated: false, hosts: [], containers, connections: [] };
  await host.agent({
    networkUpdate,
    networkInspect: async () => ({ ...WEB, ...stored }),
    applications: async () => document as never,
  });
  return networkUpdate;
}

const update = (options: string, stdin = 'no\n') =>
  host.run(`network update web ${options}`, { isTTY: true, stdin });

test.each([
  ['traefik/traefik:80', 'edge/traefik:80'],
  ['edge/treafik', 'edge/traefik'],
  ['edge/proxy', 'edge/traefik'],
  ['/traefik', 'edge/traefik'],
  ['egde/*', 'edge/*'],
])('a terminal is asked before %s is enforced, and offered %s', async (entry, nearest) => {
  const networkUpdate = await startAgent();
  const { code, stderr } = await update(`--policy enforce --allow-from ${entry}`);
  expect([code, networkUpdate.mock.calls]).toEqual([9, []]);
  expect(stderr).toContain(`The nearest match is ${nearest}.`);
  expect((await update(`--policy enforce --allow-from ${entry}`, 'yes\n')).code).toBe(0);
});

test.each([
  [{ policy: 'audit', allowFrom: ['a/b'] }, '--policy enforce', 9],
  [{ policy: 'enforce' }, '--allow-from a/b', 9],
  [{ policy: 'enforce' }, '--allow-from a/b --yes', 0],
  [{ policy: 'enforce' }, '--allow-from edge/traefik', 0],
  [{ policy: 'enforce' }, '--allow-from a/b --policy audit', 0],
  [{ policy: 'enforce', allowFrom: ['10.0.0.0/8'] }, '--egress internet', 0],
])('on a network with %j, "%s" without consent exits with %i', async (stored, options, code) => {
  await startAgent(stored);
  expect((await update(options)).code).toBe(code);
});

test('no other container is offered in place of a stopped proxy', async () => {
  await startAgent({}, [running('edge', 'whoami'), { ...running('edge', 'traefik'), state: 'stopped' }]);
  const { stderr } = await update('--policy enforce --allow-from edge/traefik');
  expect(stderr).toContain('matches edge/traefik of --allow-from. A proxy');
});

test('a container may have a number as its name', async () => {
  await startAgent();
  expect((await host.run('network update web --allow-from /101:80')).code).toBe(0);
});

test('a script is not asked', async () => {
  await startAgent();
  expect((await host.run('network update web --policy enforce --allow-from a/b')).code).toBe(0);
});

test('nobody is asked while no container runs', async () => {
  await startAgent({}, []);
  expect((await update('--policy enforce --allow-from a/b')).code).toBe(0);
});

test.each(['192.168.1.0/24', '10.0.0.0/8:53/udp', 'edge/traefik:80,443/tcp'])(
  '--allow-from %s is refused',
  async (list) => {
    expect(await host.refusal(`network update web --allow-from ${list}`)).toMatchObject({ exitCode: 2 });
  },
);
