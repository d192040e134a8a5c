import { describe, expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import type { EngineNetwork, EngineState } from '../../../../src/runtime/engine/engine.ts';
import { LABELS } from '../../../../src/runtime/networks/network-driver.ts';
import {
  type ContainerNetwork,
  engineProblems,
  type ProjectAdvice,
} from '../../../../src/runtime/networks/problems.ts';
import { network as bridgeNetwork } from '../networks.ts';

const WANTED = { networks: [toCidr('10.5.0.0/16')], leases: [toCidr('10.5.42.0/24')] };

const network = (name: string, subnet: string, containers: readonly string[] = []): EngineNetwork =>
  bridgeNetwork(name, [subnet], { containers });

function engine(networks: readonly EngineNetwork[], more: Partial<EngineState> = {}): EngineState {
  const known = { version: '29.1.0', apiVersion: '1.49', firewallBackend: 'iptables' } as const;
  return { ...known, addressPools: null, networks, stranded: [], unreadable: [], ...more };
}

/** The project of a container `PROJECT-SERVICE` also runs on another host. */
const SPLIT: ProjectAdvice = {
  splitOf: (name) => (name.includes('-') ? { project: name.replace(/-.*/, ''), host: 'vps' } : null),
  stepsFor: (name) => `Move ${name}.`,
};

const problems = (facts: EngineState, wanted: ContainerNetwork = WANTED) =>
  engineProblems(facts, wanted).map(({ code, severity, text }) => ({ code, severity, text }));

test('an unprotected managed network also needs the ingress filter after a boot', () => {
  const ours = network('tsflannel', '10.5.42.0/24');
  const mode = { 'com.docker.network.bridge.gateway_mode_ipv4': 'nat-unprotected' };
  const open = engine([
    { ...ours, options: mode },
    { ...network('own', '172.18.0.0/16'), options: mode },
  ]);
  expect(engineProblems(open, WANTED, false)).toMatchObject([
    { code: 'docker-network-open-at-boot', severity: 'warning' },
  ]);
  expect(engineProblems(open, WANTED, true)).toEqual([]);
  expect(engineProblems(engine([ours]), WANTED, false)).toEqual([]);
});

test("icc=false is reported only where the agent's rules cancel it", () => {
  const options = { 'com.docker.network.bridge.enable_icc': 'false' };
  const withDocker0 = (subnet: string) => engine([{ ...network('bridge', subnet), options }]);
  expect(problems(withDocker0('10.5.42.0/24'))).toMatchObject([{ code: 'docker-icc-overridden' }]);
  expect(problems(withDocker0('10.5.42.0/24'), { ...WANTED, forwardRules: false })).toEqual([]);
  expect(problems(withDocker0('172.17.0.0/16'))).toEqual([]);
});

test('containers that cannot start without the managed network are listed, with what removed it', () => {
  const [problem] = engineProblems(engine([], { stranded: ['db', 'web'] }), WANTED);
  expect(problem).toMatchObject({ code: 'docker-network-gone', severity: 'warning' });
  expect(problem?.text).toMatch(/"docker network prune".*: db, web\.$/);
});

test("docker0 is not advised to use the managed network's subnet, because Docker would not start", () => {
  const networks = [network('bridge', '172.17.0.0/16', ['db']), network('tsflannel', '10.5.42.0/24')];
  expect(engineProblems(engine(networks), WANTED)).toMatchObject([
    { fix: 'Run them with "docker run --network tsflannel".' },
  ]);
});

test.each([
  ['containers on docker0', [network('bridge', '172.17.0.0/16', ['db'])], true],
  ["containers on a project's network", [network('notes_default', '172.18.0.0/16', ['db'])], true],
  ["docker0 in another host's subnet", [network('bridge', '10.5.7.0/24')], true],
  [
    'a network on the subnet',
    [network('bridge', '172.17.0.0/16', ['db']), network('tsflannel', '10.5.42.0/24')],
    false,
  ],
])('live-restore is named only where it can keep the subnet from docker0: %s', (_, networks, isNamed) => {
  const namesIt = (state: EngineState) => engineProblems(state, WANTED)[0]?.fix.includes('live-restore');
  expect(namesIt(engine(networks, { hasLiveRestore: true }))).toBe(isNamed);
  expect(namesIt(engine(networks))).toBe(false);
});

test('the advice for a former subnet creates the managed network only if it is missing', () => {
  const own = network('notes_default', '10.5.1.0/24', ['notes']);
  const moving = { ...WANTED, draining: [toCidr('10.5.1.0/24')] };
  const fixes = [[own], [own, network('tsflannel', '10.5.42.0/24')]].map(
    (networks) => engineProblems(engine(networks), moving)[0]?.fix,
  );
  expect(fixes).toEqual([
    expect.stringMatching(/^Create the network/),
    expect.stringMatching(/^If other hosts/),
  ]);
});

test('containers on a draining subnet are not reported as unreachable', () => {
  const moving = { ...WANTED, draining: [toCidr('10.5.1.0/24')] };
  expect(problems(engine([network('bridge', '10.5.1.0/24', ['db'])]), moving)).toMatchObject([
    { text: expect.stringContaining('its former subnet cannot be released: db') },
  ]);
});

describe('containers', () => {
  test("in the host's subnet, on the host network or without a network are not reported", () => {
    const networks = [
      network('bridge', '10.5.42.0/24', ['a']),
      bridgeNetwork('host', [], { driver: 'host', containers: ['b'] }),
      network('x', '172.19.0.0/16'),
    ];
    expect(problems(engine(networks))).toEqual([]);
    expect(
      problems(engine([network('tsflannel', '10.5.42.0/24', ['a']), network('bridge', '172.17.0.0/16')])),
    ).toEqual([]);
    expect(problems(engine([network('half', '10.5.42.128/25', ['a'])]))).toEqual([]);
  });

  test('of a host that has none on a network of the cluster are counted once, with their networks', () => {
    const networks = [
      network('shop_back', '172.18.0.0/16', ['db', 'web']),
      network('shop_front', '172.19.0.0/16', ['web']),
    ];
    expect(problems(engine(networks))).toEqual([
      {
        code: 'containers-outside-lease',
        severity: 'warning',
        text: "2 containers run on other Docker networks (shop_back, shop_front), not in this host's subnet 10.5.42.0/24, so other hosts do not reach them: db, web.",
      },
    ]);
  });

  describe("behind one that also has an address in the host's subnet", () => {
    const behindWeb = (name: string, subnet = '172.18.0.0/16') =>
      engine([network(name, subnet, ['db', 'web']), network('tsflannel', '10.5.42.0/24', ['web'])]);
    const onlyDb = [{ text: expect.stringMatching(/^1 container runs .*: db\.$/) }];

    test('are not reported', () => {
      expect(engineProblems(behindWeb('private'), WANTED)).toEqual([]);
    });

    test('are reported on docker0, and on a subnet that is to be released', () => {
      expect(engineProblems(behindWeb('bridge'), WANTED)).toMatchObject(onlyDb);
      const moving = { ...WANTED, draining: [toCidr('10.5.1.0/24')] };
      expect(engineProblems(behindWeb('former', '10.5.1.0/24'), moving)).toMatchObject(onlyDb);
    });
  });

  test('that other hosts need get one warning for each project, and the others none', () => {
    const networks = [
      network('blog_default', '172.18.0.0/16', ['blog-db', 'blog-cache']),
      network('notes_default', '172.19.0.0/16', ['notes']),
      network('shop_default', '172.20.0.0/16', ['shop-db']),
    ];
    expect(engineProblems(engine(networks), { ...WANTED, projects: SPLIT })).toMatchObject([
      { text: expect.stringMatching(/\(blog_default\).*: blog-cache, blog-db\.$/) },
      { fix: expect.stringMatching(/^Project shop also runs on vps\. Move shop-db\./) },
    ]);
  });

  test('on a former subnet count as being on a network of the cluster', () => {
    const networks = [network('old', '10.5.1.0/24', ['web']), network('own', '172.18.0.0/16', ['notes'])];
    expect(problems(engine(networks), { ...WANTED, draining: [toCidr('10.5.1.0/24')] })).toMatchObject([
      { text: expect.stringContaining('cannot be released: web.') },
    ]);
  });

  test("on a docker0 outside the host's subnet are reported, a few of them by name", () => {
    const many = ['a', 'b', 'c', 'd', 'e', 'f', 'g'];
    expect(problems(engine([network('bridge', '172.17.0.0/16', many)]))).toEqual([
      {
        code: 'docker0-outside-lease',
        severity: 'warning',
        text: "7 containers run on docker0 (172.17.0.0/16), not in this host's subnet 10.5.42.0/24, so other hosts do not reach them: a, b, c, d, e and 2 more.",
      },
    ]);
  });
});

describe('Docker subnets', () => {
  test("inside the container network but outside the host's subnet are reported as hiding other hosts", () => {
    expect(problems(engine([network('x', '10.5.7.0/24')]))).toMatchObject([
      { code: 'docker-network-overlap' },
    ]);
    expect(problems(engine([network('bridge', '10.0.0.0/8')]))).toMatchObject([
      { code: 'docker-network-overlap' },
    ]);
  });

  test("that Docker's configured or default pools could allocate in the container network are reported", () => {
    expect(problems(engine([], { addressPools: [toCidr('10.4.0.0/15')] }))).toMatchObject([
      { code: 'docker-pool-overlap', text: expect.stringContaining('10.4.0.0/15') },
    ]);
    const inside = { networks: [toCidr('172.22.0.0/16')], leases: [toCidr('172.22.1.0/24')] };
    expect(problems(engine([]), inside)).toMatchObject([{ text: expect.stringContaining('172.20.0.0/14') }]);
    expect(problems(engine([], { addressPools: [toCidr('10.200.0.0/16')] }), inside)).toEqual([]);
  });
});

test.each([
  ['19.03.15', 1],
  ['1.12.6', 1],
  ['20.10.24+dfsg1', 0],
  ['29.0.0', 0],
  ['dev', 0],
])('Docker version %s gives %i problems', (version, count) => {
  expect(problems(engine([], { version }))).toHaveLength(count);
});

test('a rootless engine is an error, and explains everything else', () => {
  const rootless = engine([network('bridge', '172.17.0.0/16', ['db'])], { isRootless: true });
  expect(problems(rootless)).toMatchObject([{ code: 'docker-rootless', severity: 'error' }]);
});

test('harmful options are reported for the managed network only', () => {
  const options = { 'com.docker.network.bridge.enable_icc': 'false' };
  const ours = {
    ...network('tsflannel', '10.5.42.0/24'),
    options,
    labels: { 'io.tsflannel.managed': 'true' },
  };
  expect(problems(engine([ours, { ...network('own', '172.18.0.0/16'), options }]))).toMatchObject([
    { code: 'docker-network-options', text: expect.stringContaining('enable_icc=false') },
  ]);
});

describe('beside named networks, the advice for a container on docker0', () => {
  const named = ['archive', 'blog', 'shop'].map((name) =>
    bridgeNetwork(name, [], {
      labels: { [LABELS.network]: name },
      ...(name === 'archive' && { internal: true }),
    }),
  );
  const fixFor = (container: string): string | undefined => {
    const networks = [...named, network('bridge', '172.17.0.0/16', [container])];
    return engineProblems(engine(networks), { ...WANTED, projects: SPLIT })[0]?.fix;
  };

  test('chooses no network, even one that has its name', () => {
    expect(fixFor('shop')).toMatch(/--network NETWORK".*choose from blog, shop only/);
  });

  test('is that of why if another host needs it', () => {
    expect(fixFor('shop-db')).toMatch(/^Move shop-db\./);
  });
});
