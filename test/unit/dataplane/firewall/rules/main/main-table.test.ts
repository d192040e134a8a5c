import { describe, expect, test } from 'vitest';
import { forwardChainRules } from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import { rawRules } from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-raw.ts';
import { mainTable } from '../../../../../../src/dataplane/firewall/rules/main/main-table.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../../../src/lib/net/ip.ts';
import { type Mac, macFromBytes } from '../../../../../../src/lib/net/mac.ts';
import { tableText } from '../../../../../../src/linux/firewall/nft/nft-text.ts';
import { firewallConfig, firewallFamily } from '../../../../../support/samples/firewall-config.ts';

const nftRuleset = (...args: Parameters<typeof mainTable>): string =>
  tableText('tsflannel', mainTable(...args));

const mac = (text: string): Mac => macFromBytes(Buffer.from(text.replaceAll(':', ''), 'hex'));
const PLAIN = { filterSubnet: false, openBridges: [], acceptMark: null };
const FILTERED = { ...PLAIN, filterSubnet: true };

describe('the nftables table', () => {
  test('checks the reverse path of allowed sources on every uplink of a routed host', () => {
    const config = { ...firewallConfig(), iface: 'lo', uplinks: ['up0', 'up1'], peers: [] };
    const family = firewallFamily({ allowedSources: [toCidr('192.168.7.0/24')] });
    const [, unchecked] =
      /iifname != (.*) fib saddr . iif oif 0 drop/.exec(nftRuleset(config, family, PLAIN)) ?? [];
    expect(unchecked).toContain('"lo"');
    expect(unchecked).not.toMatch(/up[01]/);
  });

  test("accepts traffic from the host's subnet on its bridge before any other check", () => {
    expect(nftRuleset(firewallConfig(), firewallFamily({ bridge: 'docker0' }), PLAIN)).toContain(
      'raw - 10; policy accept;\n\t\tip saddr & 255.255.255.0 == 10.5.1.0 iifname "docker0" accept\n',
    );
  });

  test('is correct for a host that was already a router, without VXLAN or masquerading', () => {
    expect(nftRuleset(firewallConfig(), firewallFamily({ tunnel: null }), PLAIN)).toMatchInlineSnapshot(`
      "table ip tsflannel {
      	set tsf-members {
      		typeof ip saddr
      		size 3
      		elements = { 192.0.2.11, 192.0.2.12, 192.0.2.13 }
      	}

      	set tsf-also-shared-sources {
      		type ether_addr . ipv4_addr
      	}

      	chain tsf-prerouting {
      		type filter hook prerouting priority raw - 10; policy accept;
      		ip saddr != 10.5.0.0/16 accept
      		ether saddr . ip saddr @tsf-also-shared-sources jump tsf-local-bridges
      		iifname "eth0" drop
      		fib saddr . iif oif 0 drop
      	}

      	chain tsf-local-bridges {
      		iifname { "docker0", "tsfl0" } accept
      		iifname "br-*" accept
      		iifname "podman*" accept
      	}

      	chain tsf-postrouting {
      		type nat hook postrouting priority srcnat - 1; policy accept;
      		ip saddr 10.5.1.0/24 ip daddr 10.5.1.0/24 return
      		meta mark & 0x0000ffff == 0x00004000 ip daddr 10.5.0.0/16 oifname != "eth0" return
      		meta mark & 0x0000ffff == 0x00004000 ip daddr 10.5.0.0/16 ip saddr 10.5.0.0/16 snat to 10.5.1.0 fully-random
      		ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 snat to ip saddr
      	}
      }
      "
    `);
  });

  test('is correct with a custom VNI and port, and port-preserving masquerading', () => {
    const config = firewallConfig({ ipMasq: true, randomFully: false });
    const family = firewallFamily({
      tunnel: { device: 'flannel.4660', membersOnly: { vni: 4660, port: 4789 } },
    });
    expect(nftRuleset(config, family, PLAIN)).toContain(
      'udp dport 4789 ip saddr != @tsf-members @th,96,24 0x1234 drop',
    );
    expect(nftRuleset(config, family, PLAIN)).not.toContain('fully-random');
  });

  test('does not treat an uplink as a container bridge', () => {
    const table = nftRuleset(firewallConfig(), firewallFamily({ bridge: 'eth0' }), PLAIN);
    expect(table).toBe(nftRuleset(firewallConfig(), firewallFamily(), PLAIN));
  });

  test("matches nft's output for an empty set when there are no members", () => {
    expect(nftRuleset(firewallConfig(), firewallFamily({ memberIps: [] }), PLAIN)).toContain(
      '\tset tsf-members {\n\t\ttypeof ip saddr\n\t}\n',
    );
  });
});

describe('the iptables chain', () => {
  test('accepts the container network and members, and leaves published ports to the rules behind it', () => {
    expect(forwardChainRules(firewallFamily())).toMatchInlineSnapshot(`
      [
        "-A TSFLANNEL-FORWARD -s 10.5.1.0/25 -d 10.5.0.0/16 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -s 10.5.0.0/16 -d 10.5.1.0/25 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -s 10.5.1.128/25 -d 10.5.0.0/16 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -s 10.5.0.0/16 -d 10.5.1.128/25 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -p icmp -m conntrack --ctstate INVALID -m mark --mark 0xa000000/0xbfffffff -j ACCEPT",
        "-A TSFLANNEL-FORWARD -m conntrack --ctstate DNAT -j RETURN",
        "-A TSFLANNEL-FORWARD -s 10.5.1.0/24 -m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst 10.5.1.0/24 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -d 10.5.1.0/24 -m conntrack --ctstate RELATED --ctorigdst 10.5.0.0/16 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -m conntrack ! --ctorigdst 10.5.1.0/24 -j RETURN",
        "-A TSFLANNEL-FORWARD -s 192.0.2.11/32 -d 10.5.1.0/24 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -s 192.0.2.12/32 -d 10.5.1.0/24 -j ACCEPT",
        "-A TSFLANNEL-FORWARD -s 192.0.2.13/32 -d 10.5.1.0/24 -j ACCEPT",
      ]
    `);
  });
});

describe('dual-stack firewall rules', () => {
  const peers = [
    { subnet: toCidr('10.5.2.0/24'), iface: 'eth0', mac: mac('02:00:00:00:00:02') },
    { subnet: toCidr('10.5.2.0/24'), iface: 'flannel.1', mac: mac('02:00:00:00:01:02') },
    { subnet: toCidr('10.5.3.0/24'), iface: 'wg0', mac: null },
    { subnet: toCidr('fd00:5:2::/64'), iface: 'eth0', mac: mac('02:00:00:00:00:02') },
  ];
  const clamps = [
    { subnet: toCidr('10.5.3.0/24'), mtu: 1400 },
    { subnet: toCidr('10.5.2.0/24'), mtu: 1400 },
    { subnet: toCidr('fd00:5:2::/64'), mtu: 1430 },
  ];
  const six = firewallFamily({
    network: toCidr('fd00:5::/32'),
    subnet: toCidr('fd00:5:1::/64'),
    base: toIp('fd00:5:1::'),
    memberIps: ['192.0.2.11', 'fd00:99::11'].map(toIp),
    tunnel: { device: 'flannel-v6.1', membersOnly: { vni: 1, port: 8472 } },
  });
  const config = firewallConfig({
    families: [firewallFamily(), six],
    peers,
    clamps,
    hasProbes: true,
    ipMasq: true,
  });
  const needs = {
    filterSubnet: true,
    openBridges: ['docker0', 'br-1'],
    acceptMark: { value: 0x40000000, mask: 0x40000000 },
  };

  test('cover IPv4 peers, probes, MSS clamps and the marks that Docker needs', () => {
    expect(nftRuleset(config, firewallFamily(), needs)).toMatchInlineSnapshot(`
      "table ip tsflannel {
      	set tsf-members {
      		typeof ip saddr
      		size 3
      		elements = { 192.0.2.11, 192.0.2.12, 192.0.2.13 }
      	}

      	set tsf-sources-24 {
      		type ifname . ether_addr . ipv4_addr
      		size 2
      		elements = { "eth0" . 02:00:00:00:00:02 . 10.5.2.0, "flannel.1" . 02:00:00:00:01:02 . 10.5.2.0 }
      	}

      	set tsf-sources-of-any-mac-24 {
      		type ifname . ipv4_addr
      		size 1
      		elements = { "wg0" . 10.5.3.0 }
      	}

      	set tsf-also-shared-sources {
      		type ether_addr . ipv4_addr
      	}

      	set tsf-mtu-1400-24 {
      		typeof ip saddr
      		size 2
      		elements = { 10.5.2.0, 10.5.3.0 }
      	}

      	set tsf-seen-syns {
      		type ipv4_addr . ipv4_addr . inet_service
      		size 4096
      		flags dynamic,timeout
      		timeout 30d
      		gc-interval 1h
      	}

      	set tsf-picked-up {
      		type ipv4_addr . ipv4_addr . inet_service . inet_service
      		size 4096
      		flags dynamic,timeout
      		timeout 10s
      		gc-interval 5s
      	}

      	chain tsf-prerouting {
      		type filter hook prerouting priority raw - 10; policy accept;
      		ip saddr != 10.5.0.0/16 accept
      		iifname . ether saddr . ip saddr & 255.255.255.0 @tsf-sources-24 accept
      		iifname . ip saddr & 255.255.255.0 @tsf-sources-of-any-mac-24 accept
      		ether saddr . ip saddr @tsf-also-shared-sources jump tsf-local-bridges
      		iifname { "eth0", "flannel.1", "wg0" } drop
      		fib saddr . iif oif 0 drop
      	}

      	chain tsf-marks {
      		type filter hook prerouting priority -137; policy accept;
      		ip daddr 10.5.1.0/24 ip saddr 10.5.0.0/16 iifname { "eth0", "flannel.1", "wg0" } meta mark set meta mark | 0x40000000
      		ip daddr 10.5.1.0/24 ip saddr @tsf-members iifname { "eth0", "flannel.1", "wg0" } meta mark set meta mark | 0x40000000
      	}

      	chain tsf-input {
      		type filter hook input priority filter - 10; policy accept;
      		udp dport 8472 ip saddr != @tsf-members @th,96,24 0x1 drop
      		ip daddr 10.5.1.0 ip saddr 10.5.0.0/16 icmp type echo-request iifname { "eth0", "wg0" } ip dscp set 0x07
      		ip daddr 10.5.1.0 ip saddr 10.5.0.0/16 icmp type echo-request iifname "flannel.1" ip dscp set 0x03
      	}

      	chain tsf-local-bridges {
      		iifname { "docker0", "tsfl0" } accept
      		iifname "br-*" accept
      		iifname "podman*" accept
      	}

      	chain tsf-ingress {
      		ct direction reply accept
      		ct status dnat ct original ip daddr 10.5.1.0/24 jump tsf-local-bridges
      		ct state established,new ct status ! expected ct original ip daddr 10.5.1.0/24 ip saddr != @tsf-members drop
      		oifname { "br-1", "docker0" } iifname != { "br-1", "docker0" } ip saddr != @tsf-members ct state established,new ct status ! expected,dnat drop
      		ct state invalid meta l4proto tcp ip daddr 10.5.1.0/24 ip saddr != @tsf-members drop
      		ct state invalid meta l4proto tcp oifname { "br-1", "docker0" } iifname != { "br-1", "docker0" } ip saddr != @tsf-members drop
      	}

      	chain tsf-clients-only {
      		tcp flags syn update @tsf-seen-syns { ip saddr . ip daddr . tcp dport }
      		tcp flags syn accept
      		update @tsf-picked-up { ip saddr . ip daddr . tcp sport . tcp dport }
      		tcp sport >= 32768 tcp dport < 32768 accept
      		ip saddr . ip daddr . tcp dport @tsf-seen-syns accept
      		drop
      	}

      	chain tsf-pickups {
      		type nat hook postrouting priority 150; policy accept;
      		tcp flags syn tcp sport >= 32768 tcp dport < 32768 accept
      		meta l4proto != tcp accept
      		ct direction reply accept
      		ct status dnat accept
      		ip daddr 10.5.0.0/16 accept
      		ip daddr @tsf-members accept
      		ip saddr 10.5.1.0/24 iif != 0 goto tsf-clients-only
      		iifname { "br-1", "docker0" } oifname != { "br-1", "docker0" } goto tsf-clients-only
      	}

      	chain tsf-clamp {
      		ip daddr & 255.255.255.0 == @tsf-mtu-1400-24 tcp option maxseg size set 1360
      		ip saddr & 255.255.255.0 == @tsf-mtu-1400-24 tcp option maxseg size set 1360
      	}

      	chain tsf-forward {
      		type filter hook forward priority filter - 10; policy accept;
      		tcp flags syn / syn,rst jump tsf-clamp
      		ip saddr != 10.5.0.0/16 goto tsf-ingress
      	}

      	chain tsf-tunnel-nat {
      		type nat hook postrouting priority -199; policy accept;
      		udp dport 8472 @th,96,24 0x1 fib saddr type local ip saddr @tsf-members snat to ip saddr
      		udp dport 8472 @th,96,24 0x1 fib saddr type local meta mark set 0x00000000
      	}

      	chain tsf-postrouting {
      		type nat hook postrouting priority srcnat - 1; policy accept;
      		ip saddr 10.5.1.0/24 ip daddr 10.5.1.0/24 return
      		meta mark & 0x0000ffff == 0x00004000 ip daddr 10.5.0.0/16 oifname != { "eth0", "wg0" } return
      		meta mark & 0x0000ffff == 0x00004000 ip daddr 10.5.0.0/16 ip saddr 10.5.0.0/16 snat to 10.5.1.0 fully-random
      		ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 snat to ip saddr
      		fib saddr type local ip saddr != 10.5.0.0/16 ip daddr 10.5.0.0/16 ip daddr != 10.5.1.0/24 snat to 10.5.1.0 fully-random
      		ip saddr 10.5.0.0/16 ip daddr != 10.5.0.0/16 ip daddr != 224.0.0.0/4 masquerade fully-random
      	}
      }
      "
    `);
  });

  test('cover the IPv6 equivalents, and allow neighbour discovery from any source', () => {
    expect(nftRuleset(config, six, needs)).toMatchInlineSnapshot(`
      "table ip6 tsflannel {
      	set tsf-members {
      		typeof ip6 saddr
      		size 1
      		elements = { fd00:99::11 }
      	}

      	set tsf-sources-64 {
      		type ifname . ether_addr . ipv6_addr
      		size 1
      		elements = { "eth0" . 02:00:00:00:00:02 . fd00:5:2:: }
      	}

      	set tsf-also-shared-sources {
      		type ether_addr . ipv6_addr
      	}

      	set tsf-mtu-1430-64 {
      		typeof ip6 saddr
      		size 1
      		elements = { fd00:5:2:: }
      	}

      	set tsf-seen-syns {
      		type ipv6_addr . ipv6_addr . inet_service
      		size 4096
      		flags dynamic,timeout
      		timeout 30d
      		gc-interval 1h
      	}

      	set tsf-picked-up {
      		type ipv6_addr . ipv6_addr . inet_service . inet_service
      		size 4096
      		flags dynamic,timeout
      		timeout 10s
      		gc-interval 5s
      	}

      	chain tsf-prerouting {
      		type filter hook prerouting priority raw - 10; policy accept;
      		ip6 saddr != fd00:5::/32 accept
      		iifname . ether saddr . ip6 saddr & ffff:ffff:ffff:ffff:: @tsf-sources-64 accept
      		icmpv6 type { nd-router-solicit, nd-router-advert, nd-neighbor-solicit, nd-neighbor-advert } accept
      		ether saddr . ip6 saddr @tsf-also-shared-sources jump tsf-local-bridges
      		iifname { "eth0", "flannel-v6.1" } drop
      		fib saddr . iif oif 0 drop
      	}

      	chain tsf-marks {
      		type filter hook prerouting priority -137; policy accept;
      		ip6 daddr fd00:5:1::/64 ip6 saddr fd00:5::/32 iifname { "eth0", "flannel-v6.1" } meta mark set meta mark | 0x40000000
      		ip6 daddr fd00:5:1::/64 ip6 saddr @tsf-members iifname { "eth0", "flannel-v6.1" } meta mark set meta mark | 0x40000000
      	}

      	chain tsf-input {
      		type filter hook input priority filter - 10; policy accept;
      		udp dport 8472 ip6 saddr != @tsf-members @th,96,24 0x1 drop
      		ip6 daddr fd00:5:1:: ip6 saddr fd00:5::/32 icmpv6 type echo-request iifname "eth0" meta mark set meta mark & 0xdfffffff | 0x10000000
      		ip6 daddr fd00:5:1:: ip6 saddr fd00:5::/32 icmpv6 type echo-request iifname "flannel-v6.1" meta mark set meta mark & 0xefffffff | 0x20000000
      	}

      	chain tsf-local-bridges {
      		iifname { "docker0", "tsfl0" } accept
      		iifname "br-*" accept
      		iifname "podman*" accept
      	}

      	chain tsf-ingress {
      		ct direction reply accept
      		ct status dnat ct original ip6 daddr fd00:5:1::/64 jump tsf-local-bridges
      		ct state established,new ct status ! expected ct original ip6 daddr fd00:5:1::/64 ip6 saddr != @tsf-members drop
      		oifname { "br-1", "docker0" } iifname != { "br-1", "docker0" } ip6 saddr != @tsf-members ct state established,new ct status ! expected,dnat drop
      		ct state invalid meta l4proto tcp ip6 daddr fd00:5:1::/64 ip6 saddr != @tsf-members drop
      		ct state invalid meta l4proto tcp oifname { "br-1", "docker0" } iifname != { "br-1", "docker0" } ip6 saddr != @tsf-members drop
      	}

      	chain tsf-clients-only {
      		tcp flags syn update @tsf-seen-syns { ip6 saddr . ip6 daddr . tcp dport }
      		tcp flags syn accept
      		update @tsf-picked-up { ip6 saddr . ip6 daddr . tcp sport . tcp dport }
      		tcp sport >= 32768 tcp dport < 32768 accept
      		ip6 saddr . ip6 daddr . tcp dport @tsf-seen-syns accept
      		drop
      	}

      	chain tsf-pickups {
      		type nat hook postrouting priority 150; policy accept;
      		tcp flags syn tcp sport >= 32768 tcp dport < 32768 accept
      		meta l4proto != tcp accept
      		ct direction reply accept
      		ct status dnat accept
      		ip6 daddr fd00:5::/32 accept
      		ip6 daddr @tsf-members accept
      		ip6 saddr fd00:5:1::/64 iif != 0 goto tsf-clients-only
      		iifname { "br-1", "docker0" } oifname != { "br-1", "docker0" } goto tsf-clients-only
      	}

      	chain tsf-clamp {
      		ip6 daddr & ffff:ffff:ffff:ffff:: == @tsf-mtu-1430-64 tcp option maxseg size set 1370
      		ip6 saddr & ffff:ffff:ffff:ffff:: == @tsf-mtu-1430-64 tcp option maxseg size set 1370
      	}

      	chain tsf-forward {
      		type filter hook forward priority filter - 10; policy accept;
      		tcp flags syn / syn,rst jump tsf-clamp
      		ip6 saddr != fd00:5::/32 goto tsf-ingress
      	}

      	chain tsf-tunnel-nat {
      		type nat hook postrouting priority -199; policy accept;
      		udp dport 8472 @th,96,24 0x1 fib saddr type local ip6 saddr @tsf-members snat to ip6 saddr
      		udp dport 8472 @th,96,24 0x1 fib saddr type local meta mark set 0x00000000
      	}

      	chain tsf-postrouting {
      		type nat hook postrouting priority srcnat - 1; policy accept;
      		ip6 saddr fd00:5:1::/64 ip6 daddr fd00:5:1::/64 return
      		meta mark & 0x0000ffff == 0x00004000 ip6 daddr fd00:5::/32 oifname != "eth0" return
      		meta mark & 0x0000ffff == 0x00004000 ip6 daddr fd00:5::/32 ip6 saddr fd00:5::/32 snat to fd00:5:1:: fully-random
      		ip6 saddr fd00:5::/32 ip6 daddr fd00:5::/32 snat to ip6 saddr
      		fib saddr type local ip6 saddr != fd00:5::/32 ip6 daddr fd00:5::/32 ip6 daddr != fd00:5:1::/64 snat to fd00:5:1:: fully-random
      		ip6 saddr fd00:5::/32 ip6 daddr != fd00:5::/32 ip6 daddr != ff00::/8 masquerade fully-random
      	}
      }
      "
    `);
    expect(forwardChainRules(six)).toContain(
      '-A TSFLANNEL-FORWARD -s fd00:99::11/128 -d fd00:5:1::/64 -j ACCEPT',
    );
  });
});

test('ignore the order and duplicates of members, and addresses of the other family', () => {
  const messy = firewallFamily({
    memberIps: ['192.0.2.13', '2001:db8::1', '192.0.2.11', '192.0.2.12', '192.0.2.11'].map(toIp),
  });
  expect(nftRuleset(firewallConfig(), messy, FILTERED)).toBe(
    nftRuleset(firewallConfig(), firewallFamily(), FILTERED),
  );
  expect(forwardChainRules(messy)).toEqual(forwardChainRules(firewallFamily()));
});

test('a draining subnet gets the same firewall rules as the current one until it is released', () => {
  const left = toCidr('10.5.9.0/24');
  const family = firewallFamily({ draining: [left] });
  const plain = { ...PLAIN, filterSubnet: true, acceptMark: { value: 2, mask: 2 } };
  const like = (rules: readonly string[]): readonly string[] =>
    rules.filter((rule) => rule.includes('10.5.9.')).map((rule) => rule.replaceAll('10.5.9.', '10.5.1.'));
  const forward = forwardChainRules(family);
  expect(like(forward)).toEqual(
    forwardChainRules(firewallFamily()).filter((rule) => /10\.5\.1\..* ACCEPT/.test(rule)),
  );
  expect(rawRules(firewallConfig(), family).destinations).toEqual([
    '10.5.1.0/25',
    '10.5.1.128/25',
    '10.5.9.0/25',
    '10.5.9.128/25',
  ]);
  const lines = nftRuleset(firewallConfig({ hasProbes: true }), family, plain).split('\n');
  const without = nftRuleset(firewallConfig({ hasProbes: true }), firewallFamily(), plain).split('\n');
  const ofLease = without.filter((line) => line.includes('10.5.1.0') && !line.includes('snat'));
  const ofLeft = lines.filter((line) => line.includes('10.5.9.0'));
  const forBoth = 'ip daddr != 10.5.1.0/24 ip daddr != 10.5.9.0/24';
  expect(ofLeft).toContain(`\t\t${forBoth} ct status ! dnat accept`);
  const renamed = ofLeft.map((line) =>
    line.replace(forBoth, 'ip daddr != 10.5.9.0/24').replaceAll('10.5.9.0', '10.5.1.0'),
  );
  expect(renamed).toEqual(ofLease);
});
