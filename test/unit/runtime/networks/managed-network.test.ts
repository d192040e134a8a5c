import { describe, expect, test } from 'vitest';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import type { EngineNetwork } from '../../../../src/runtime/engine/engine.ts';
import { type NetworkSpec, planNetwork } from '../../../../src/runtime/networks/managed-network.ts';
import { network } from '../networks.ts';

const SPEC: NetworkSpec = { subnets: [toCidr('10.5.42.0/24')], mtu: 1450, masquerade: false };
const OLD = 41;
const NEW = 49;

interface Creation {
  readonly Options: Record<string, string>;
  readonly Labels: Record<string, string>;
}

function creation(apiMinor: number, spec = SPEC): Creation {
  const plan = planNetwork([], apiMinor, spec);
  if (plan.kind !== 'create') throw new Error(plan.kind);
  return plan.request as Creation;
}

/** The network as an engine shows it after it was created for this spec. */
function made(apiMinor: number, spec = SPEC): EngineNetwork {
  const { Options: options, Labels: labels } = creation(apiMinor, spec);
  return network('tsflannel', spec.subnets, { options: { ...options, more: 'of its own' }, labels });
}

const refusal = (networks: readonly EngineNetwork[], spec = SPEC) => {
  const plan = planNetwork(networks, OLD, spec);
  return plan.kind === 'refuse' ? plan.refusal : plan.kind;
};

describe('the managed Docker network', () => {
  test("is a bridge network on the host's subnet", () => {
    expect(creation(OLD)).toEqual({
      Name: 'tsflannel',
      Driver: 'bridge',
      CheckDuplicate: true,
      EnableIPv4: true,
      EnableIPv6: false,
      IPAM: { Driver: 'default', Config: [{ Subnet: '10.5.42.0/24', Gateway: '10.5.42.1' }] },
      Options: {
        'com.docker.network.bridge.name': 'tsfl0',
        'com.docker.network.bridge.enable_ip_masquerade': 'false',
        // Given, so that "default-network-opts" in daemon.json do not apply.
        'com.docker.network.bridge.default_bridge': 'false',
        'com.docker.network.bridge.enable_icc': 'true',
        'com.docker.network.bridge.gateway_mode_ipv4': 'nat',
        'com.docker.network.bridge.gateway_mode_ipv6': 'nat',
        'com.docker.network.bridge.inhibit_ipv4': 'false',
        'com.docker.network.driver.mtu': '1450',
      },
      Labels: { 'io.tsflannel.managed': 'true' },
    });
  });

  test("accepts other hosts' traffic on Docker 28 and later, and uses no unknown mode on older versions", () => {
    const mode = 'com.docker.network.bridge.gateway_mode_ipv4';
    expect(creation(47).Options).toMatchObject({ [mode]: 'nat' });
    expect(creation(48).Options).toMatchObject({ [mode]: 'nat-unprotected' });
  });

  test("includes the lease's IPv6 subnet, with or without IPv4", () => {
    const v6 = toCidr('fd00:5:2a::/64');
    expect(creation(NEW, { ...SPEC, subnets: [...SPEC.subnets, v6] })).toMatchObject({
      EnableIPv6: true,
      IPAM: { Config: [{ Subnet: '10.5.42.0/24' }, { Subnet: 'fd00:5:2a::/64', Gateway: 'fd00:5:2a::1' }] },
      Options: { 'com.docker.network.bridge.gateway_mode_ipv6': 'nat-unprotected' },
    });
    expect(creation(NEW, { ...SPEC, subnets: [v6] })).toMatchObject({ EnableIPv4: false, EnableIPv6: true });
  });

  test('is kept for an IPv6-only lease even if Docker added an IPv4 subnet', () => {
    const spec = { ...SPEC, subnets: [toCidr('fd00:5:2a::/64')] };
    const network = { ...made(OLD, spec), subnets: [...spec.subnets, toCidr('172.18.0.0/16')] };
    expect(planNetwork([network], OLD, spec)).toEqual({ kind: 'keep', isOpen: false });
  });

  test('is kept with its containers if it is already correct', () => {
    for (const apiMinor of [OLD, NEW])
      expect(planNetwork([{ ...made(apiMinor), containers: ['web'] }], apiMinor, SPEC)).toEqual({
        kind: 'keep',
        isOpen: apiMinor === NEW,
      });
  });

  test.each<[string, NetworkSpec, number]>([
    ['another lease', { ...SPEC, subnets: [toCidr('10.5.43.0/24')] }, OLD],
    ['another MTU', { ...SPEC, mtu: 1500 }, OLD],
    ['another masquerade setting', { ...SPEC, masquerade: true }, OLD],
    ['an added IPv6 subnet', { ...SPEC, subnets: [...SPEC.subnets, toCidr('fd00::/64')] }, OLD],
    ['a newer Docker version', SPEC, NEW],
  ])('is recreated for %s, but never while it has containers', (_, spec, apiMinor) => {
    const before = made(OLD);
    expect(planNetwork([before], apiMinor, spec)).toMatchObject({ kind: 'create', remove: before.id });
    const used = { ...before, containers: ['db', 'web'] };
    expect(planNetwork([used], apiMinor, spec)).toMatchObject({
      kind: 'refuse',
      refusal: { code: 'network-in-use', exitCode: 7, text: expect.stringContaining('containers: db, web') },
    });
  });
});

describe("only one Docker network may use the host's subnet", () => {
  test('docker0 is used if it has the whole subnet', () => {
    expect(planNetwork([network('bridge', ['10.5.42.0/24'])], NEW, SPEC)).toEqual({ kind: 'docker0' });
  });

  test.each([
    ['docker0 with a part of that subnet', 'bridge', '10.5.42.0/25', '"bip": "172.16.0.1/24"'],
    ['docker0 with a wider subnet', 'bridge', '10.5.0.0/16', '"bip": "172.16.0.1/24"'],
    ['another network on that subnet', 'shop', '10.5.42.0/24', 'docker network rm shop'],
  ])('%s is a conflict', (_, name, subnet, fix) => {
    expect(refusal([network(name, [subnet])])).toMatchObject({
      code: 'subnet-in-docker',
      exitCode: 7,
      fix: expect.stringContaining(fix),
    });
  });

  test('other networks are also checked when the managed network must be recreated', () => {
    const moved = { ...SPEC, subnets: [toCidr('10.5.43.0/24')] };
    expect(refusal([made(OLD), network('bridge', ['10.5.43.0/24'])], moved)).toBe('docker0');
    expect(refusal([made(OLD), network('shop', ['10.5.43.0/24'])], moved)).toMatchObject({ exitCode: 7 });
  });

  test("a foreign network with the managed network's name is left alone", () => {
    expect(refusal([network('tsflannel', ['172.18.0.0/16'])])).toMatchObject({
      code: 'network-not-ours',
      exitCode: 7,
    });
  });
});
