import { expect, test, vi } from 'vitest';
import { findService, removeService } from '../../../../src/agent/operations/networks/services.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';

const shop = { name: 'api', network: 'shop', address: toIp('10.6.0.2'), project: null, replicas: [] };
const blog = { ...shop, network: 'My.Blog' };

test('a service whose name is on several networks is found only with its network', () => {
  expect(findService([shop], 'API')).toBe(shop);
  expect(findService([shop, blog], 'api.My.Blog')).toBe(blog);
  expect(() => findService([shop, blog], 'api')).toThrow('Several networks have a service api.');
  expect(() => findService([shop], 'api.blog')).toThrow('Service "api.blog" not found.');
});

/** A voter that knows one service without replicas, and gets this report of host b. */
function voter(report: object, truncated = false) {
  const networks = [{ id: 'shop', name: 'shop', removingOn: [] }];
  const propose = vi.fn(async () => ({ result: { kind: 'address-released' } }));
  const hosts = [{ name: 'b', state: 'ok', truncated: false, warnings: [], ...report }];
  const survey = { applications: async () => ({ hosts, containers: [], truncated }) };
  const operation = Object({
    agent: {
      services: { catalog: { services: [shop] } },
      dataPlane: {},
      survey: { get: async () => survey },
    },
    replica: { state: { networks }, readBarrier: async () => {}, propose },
  });
  return { propose, remove: (yes: boolean) => removeService(operation, { service: 'api', yes }) };
}

test.for([
  [{ state: 'unreachable' }, false, 'on b'],
  [{ warnings: ['Cannot read Docker.'] }, false, 'on b'],
  [{ truncated: true }, true, 'on b'],
  [{}, true, 'of the cluster'],
] as const)(
  'service rm needs --yes with the host %j and truncated=%s',
  async ([report, truncated, where]) => {
    const { propose, remove } = voter(report, truncated);
    await expect(remove(false)).rejects.toMatchObject({
      refusal: { code: 'needs-yes', exitCode: 9, text: expect.stringContaining(where) },
    });
    expect(propose).not.toHaveBeenCalled();
    await remove(true);
    expect(propose).toHaveBeenCalledOnce();
  },
);

test('service rm needs no --yes when all containers are known', async () => {
  await expect(voter({}).remove(false)).resolves.toEqual(shop);
});
