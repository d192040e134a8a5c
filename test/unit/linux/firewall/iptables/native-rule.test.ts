/** The rules of nft's listing in the spelling of iptables-save. */
import { expect, test } from 'vitest';
import { asIptablesRule } from '../../../../../src/linux/firewall/iptables/native-rule.ts';

test.each([
  ['counter packets 1 bytes 60 jump DOCKER-USER', '-j DOCKER-USER'],
  ['ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 counter goto PODS', '-s 10.5.0.0/16 -d 10.5.0.0/16 -g PODS'],
  ['iifname != "docker0" ip daddr 10.5.1.2 counter drop', '-d 10.5.1.2/32 ! -i docker0 -j DROP'],
  ['ip6 saddr != fd05::2 oifname "br-*" return', '! -s fd05::2/128 -o br-+ -j RETURN'],
  ['ct state established,related  counter accept', '-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT'],
  ['tcp dport != 22 reject with tcp reset comment "do not accept"', '-p tcp -m tcp ! --dport 22 -j REJECT'],
])('translates %s', (rule, expected) => {
  expect(asIptablesRule('C', rule)).toBe(`-A C ${expected}`);
});

test.each([
  'ct original ip daddr 10.5.1.0',
  'ip saddr 10.0.0.1-10.0.0.9',
  'ip saddr @banned',
  'ip saddr . tcp dport @open',
  'ip saddr & 255.0.255.0 == 10.0.1.0',
  'tcp dport { 80, 443 }',
  'ct state established | related',
])('keeps the condition %s as an unknown match', (condition) => {
  expect(asIptablesRule('C', `iifname "eth0" ${condition} drop`)).toBe(
    `-A C -i eth0 -m nft --nft "${condition}" -j DROP`,
  );
});

test.each(['ct state vmap { invalid : drop }', 'log queue to 1', 'xt target "TARPIT"', 'synproxy'])(
  'the verdict of %s is unknown',
  (rule) => {
    expect(asIptablesRule('C', rule)).toBe(`-A C -m nft --nft ${JSON.stringify(rule)} -j (nft)`);
  },
);

test.each(['log prefix "we jump or drop"', 'meta mark set 0x00000001', 'counter'])(
  '%s has no verdict',
  (rule) => {
    expect(asIptablesRule('C', rule)).not.toContain('-j');
  },
);
