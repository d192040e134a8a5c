import { describe, expect, it } from 'vitest';
import { displacement } from '../../../../../src/cluster/state/leases/lease-commands.ts';
import { bridgesOn } from '../../../../../src/dataplane/interface/interface-watcher.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../src/lib/net/ip.ts';
import { acquireCommand, attributes, cluster, node } from '../../../../support/samples/cluster-state.ts';
import { address as addressOn, link } from '../../../../support/samples/kernel.ts';

const addresses = [
  { iface: 'eth0', ip: toIp('192.0.2.1'), prefixLength: 24 },
  { iface: 'docker0', ip: toIp('10.5.1.1'), prefixLength: 24 },
  { iface: 'flannel.1', ip: toIp('10.5.2.0'), prefixLength: 32 },
  { iface: 'lo', ip: toIp('10.5.2.0'), prefixLength: 32 },
].map((address) => ({
  ...address,
  label: null,
  scope: 'global' as const,
  metric: 0,
  permanent: true,
  deprecated: false,
  temporary: false,
  tentative: false,
}));

describe('the bridges on a subnet', () => {
  it('include only foreign devices', () => {
    const on = (subnet: string) => bridgesOn({ links: [], addresses }, [toCidr(subnet)]);
    expect(on('10.5.1.0/24')).toEqual(['docker0']);
    expect(on('10.5.2.0/24')).toEqual([]);
    expect(on('192.0.2.0/24')).toEqual(['eth0']);
  });

  it('include a bridge that is down only if a runtime brings it up again', () => {
    const names = ['cni0', 'leftover', 'tsfl0'];
    const host = {
      links: names.map((name, index) => link(name, index, { kind: 'bridge', up: false })),
      addresses: names.map((name) => addressOn(name, '10.5.1.1')),
    };
    expect(bridgesOn(host, [toCidr('10.5.1.0/24')])).toEqual(['cni0', 'tsfl0']);
  });
});

describe('a host whose subnet may have been reassigned', () => {
  const replica = cluster(3);
  replica.expect('acquired', acquireCommand(2));
  const ask = (n: number, bridge: string | null) =>
    displacement(replica.state, node(n), attributes(n), () => (bridge === null ? [] : [bridge]));

  it("is displaced and given advice if its bridge is in another host's subnet", () => {
    expect(ask(3, 'docker0')).toMatchObject({ code: 'displaced', exitCode: 7 });
    expect(ask(3, 'docker0')?.text).toBe(
      'docker0 on this host uses 10.5.1.0/24, which was reassigned to host-2 while this host was offline.',
    );
    expect(ask(3, 'docker0')?.fix).toContain('ip link delete docker0');
    expect(ask(3, 'tsfl0')?.fix).toContain('docker network rm tsflannel');
    expect(ask(3, 'cni0')?.fix).toContain('ip link delete cni0');
  });
  it('is not displaced if it has no bridge in that subnet, or holds the lease itself', () => {
    expect(ask(3, null)).toBeNull();
    expect(ask(2, 'docker0')).toBeNull();
  });
  it('is not displaced by a lease retained for its address until it has requested that lease', () => {
    replica.expect('member-removed', { kind: 'member-remove', nodeId: node(2), keepsLease: true });
    const at = (n: number) => displacement(replica.state, node(3), attributes(n), () => ['docker0']);
    expect(at(3)?.code).toBe('displaced');
    expect(at(2)).toBeNull();
  });
});
