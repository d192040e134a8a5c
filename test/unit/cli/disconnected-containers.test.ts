/** `down` notices containers that are on named networks only, and pods. */
import { describe, expect, it, vi } from 'vitest';
import type { Context } from '../../../src/cli/context.ts';
import { ownContainers } from '../../../src/cli/docker/disconnected-containers.ts';
import { readLastSubnetEnv } from '../../../src/cli/docker/subnet-env.ts';

const BRIDGES = vi.hoisted<Record<string, { cidr: string; ports: string[] }>>(() => ({
  tsfl0: { cidr: '10.5.3.1/24', ports: [] },
  'tsfl-00000000aa': { cidr: '10.6.3.1/16', ports: ['veth1', 'veth2'] },
  'tsfl-00000000bb': { cidr: '10.7.3.1/16', ports: [] },
  cni0: { cidr: '10.244.3.1/24', ports: ['veth4'] },
  'br-0123456789ab': { cidr: '172.18.0.1/16', ports: ['veth3'] },
}));

vi.mock('node:os', async (load) => ({
  ...(await load<object>()),
  networkInterfaces: () =>
    Object.fromEntries(Object.entries(BRIDGES).map(([name, { cidr }]) => [name, [{ family: 'IPv4', cidr }]])),
}));
vi.mock('node:fs/promises', async (load) => ({
  ...(await load<object>()),
  readdir: async (path: string) => BRIDGES[path.split('/').at(-2) ?? '']?.ports ?? [],
}));
vi.mock('../../../src/cli/docker/subnet-env.ts');

describe('containers on named networks', () => {
  it.each([
    [
      'are counted for the warning of down',
      'FLANNEL_NETWORK=10.5.0.0/16\n',
      [{ subnet: '10.6.0.0/16', containers: 2 }],
    ],
    [
      'are counted beside the pods in the network',
      'FLANNEL_NETWORK=10.244.0.0/16\n',
      [
        { subnet: '10.244.3.0/24', containers: 1 },
        { subnet: '10.6.0.0/16', containers: 2 },
      ],
    ],
    ['are not counted on a host that has left', '', []],
  ])('%s', async (_title, text, expected) => {
    vi.mocked(readLastSubnetEnv, { partial: true }).mockResolvedValue({ text });
    expect(await ownContainers({} as Context)).toEqual(expected);
  });
});
