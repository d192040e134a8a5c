import { expect, test } from 'vitest';
import {
  forwardChainRules,
  podChain,
  repair,
} from '../../../../../../src/dataplane/firewall/rules/iptables/iptables-filter.ts';
import { planDetour } from '../../../../../../src/dataplane/firewall/rules/iptables/pod-detour.ts';
import { toCidr } from '../../../../../../src/lib/net/cidr.ts';
import { restore, type Table } from '../../../../../support/fakes/iptables-restore-model.ts';
import { firewallFamily } from '../../../../../support/samples/firewall-config.ts';

const PODS = [{ bridge: 'cni0', range: toCidr('10.5.1.0/24') }];
const WANTED = {
  rules: forwardChainRules(firewallFamily(), [], PODS),
  pods: podChain(firewallFamily(), [], PODS),
  routing: null,
};
const JUMP = '-j TSFLANNEL-PODS';
const USER = '-j DOCKER-USER';
const FILTER = '-d 10.5.1.7/32 -j DROP';
const REJECT = '-j REJECT --reject-with icmp-host-prohibited';
const LOG = '-m limit --limit 3/min -j LOG --log-prefix "[BLOCK] "';

type Chains = Readonly<Record<string, readonly string[]>>;

function tableOf(chains: Chains, ...without: readonly string[]): Table {
  const entries = Object.entries(chains).map(([name, rules]) => {
    const kept = rules.filter((rule) => !without.includes(rule));
    return [name, { policy: '-', rules: kept.map((rule) => `-A ${name} ${rule}`) }];
  });
  return Object.fromEntries(entries);
}

const chainsOf = (table: Table) => new Map(Object.entries(table));
const repaired = (table: Table): Table => restore(table, repair(chainsOf(table), WANTED));

test.each<[string, Chains]>([
  [
    'before a REJECT that only other senders escape',
    { FORWARD: [USER, JUMP, '-j MINE'], MINE: ['-i docker0 -j RETURN', '-s 192.0.2.0/24 -j RETURN', REJECT] },
  ],
  [
    'after a REJECT that the pods escape',
    { FORWARD: [USER, '-j MINE', FILTER, JUMP], MINE: ['-i cni+ -j RETURN', REJECT] },
  ],
  ['after a drop', { FORWARD: [USER, FILTER, JUMP] }],
  ["after a controller's chain that is still empty", { FORWARD: [USER, '-j POLICY', JUMP], POLICY: [] }],
  ['after a queue', { FORWARD: [USER, LOG, '-j NFQUEUE --queue-num 1', JUMP] }],
  ['after a drop of invalid packets', { FORWARD: [USER, '-m state --state INVALID -j DROP', JUMP] }],
  ['after a drop of everything that precedes DOCKER-USER', { FORWARD: ['-j DROP', USER, JUMP] }],
  [
    'after a chain that returns what it permits',
    { FORWARD: [USER, '-j POLICY', JUMP], POLICY: ['-d 10.5.1.8/32 -j RETURN', REJECT] },
  ],
  [
    'before an accept that a controller keeps last',
    { FORWARD: [USER, FILTER, JUMP, '-m mark --mark 0x20000/0x20000 -j ACCEPT'] },
  ],
  ['before a final REJECT and its logging', { FORWARD: [USER, FILTER, JUMP, LOG, REJECT, FILTER] }],
  [
    'before a final DROP with a comment',
    { FORWARD: [USER, JUMP, '-m comment --comment "the rest" -j DROP'] },
  ],
  [
    'before a drop of all new connections',
    { FORWARD: [USER, JUMP, '-m conntrack --ctstate INVALID,NEW -j DROP'] },
  ],
  [
    'before a drop of all but replies',
    { FORWARD: [USER, JUMP, '-m conntrack ! --ctstate RELATED,ESTABLISHED -j DROP'] },
  ],
  ['before a return to the policy', { FORWARD: [USER, JUMP, '-j RETURN', FILTER] }],
  [
    'before a chain that logs and drops',
    { FORWARD: [USER, '-d 10.5.1.7/32 -j DENY', JUMP, '-g DENY'], DENY: [LOG, REJECT] },
  ],
  [
    'before the chain that logs what the policy drops',
    { FORWARD: [USER, '-j user', JUMP, '-j logging', '-j track'], user: [], logging: [LOG], track: [] },
  ],
  [
    'before a rejecting chain that INPUT shares',
    { INPUT: ['-j ALL'], FORWARD: [USER, JUMP, '-j ALL'], ALL: [FILTER, REJECT] },
  ],
  [
    'between the filters and the final REJECT of a chain',
    { FORWARD: [USER, '-j MINE'], MINE: ['-m state --state ESTABLISHED -j RETURN', FILTER, JUMP, REJECT] },
  ],
])("the pods' accepts come %s, stay there, and can be removed", (_, chains) => {
  const table = repaired(tableOf(chains, JUMP));
  expect(table).toMatchObject(tableOf(chains));
  expect(repair(chainsOf(table), WANTED)).toEqual([]);
  const removed = restore(table, repair(chainsOf(table), { rules: null, routing: null }));
  expect(JSON.stringify(removed)).not.toContain('TSFLANNEL');
});

const FIRST = '-j TSFLANNEL-FORWARD';
const DETOUR = '-s 10.5.0.0/16 -d 10.5.0.0/16 -g TSFLANNEL-PODS-USER';
const OFFICE_ONLY = '! -s 192.0.2.0/24 -i eth0 -j DROP';
const PERMIT = '-d 10.5.1.8/32 -j RETURN';
const MARKED = '-m mark --mark 0x1 -j DROP';

test.each<[string, readonly string[], readonly string[]]>([
  ["the rule of Docker's manual", [DETOUR, OFFICE_ONLY], []],
  ['its form with a set', [DETOUR, '-i eth0 -m set ! --match-set office src -j DROP'], []],
  ['its native form', [DETOUR, '-i eth0 -m nft --nft "ip saddr != @office" -j DROP'], []],
  [
    'its form for one port',
    [DETOUR, '-i eth0 -p tcp -m conntrack --ctorigdstport 80 --ctdir ORIGINAL -j DROP'],
    [],
  ],
  ["fail2ban's chain after it", [DETOUR, OFFICE_ONLY, '-p tcp -j f2b'], []],
  ['no drop for a tunnel', ['-i flannel.1 -j DROP', DETOUR, OFFICE_ONLY], []],
  ['its form with a range', [DETOUR, '-i eth0 -m iprange ! --src-range 192.0.2.1-192.0.2.3 -j DROP'], []],
  [
    'no earlier filter or chain',
    [FILTER, '-s 198.51.100.7/32 -j DROP', '-j POLICY', DETOUR, OFFICE_ONLY],
    [],
  ],
  [
    'no later drop that may name pods',
    [DETOUR, OFFICE_ONLY, FILTER, LOG, OFFICE_ONLY, MARKED],
    [FILTER, MARKED],
  ],
  ['the rule and its logging', [DETOUR, LOG, OFFICE_ONLY], []],
  ['the rule in a chain', [DETOUR, '-j office', FILTER], [FILTER]],
  [
    'the rule in a chain that does not return',
    [DETOUR, '-p tcp -g office', FILTER],
    ['-p tcp -j RETURN', FILTER],
  ],
  ['a jump to a chain that logs and drops', [DETOUR, '-i eth0 -j deny'], []],
  ['an allow list with a set', [DETOUR, OFFICE_ONLY, '-m set --match-set office src -j RETURN'], []],
  ['the drop after a list of ports', ['-p tcp -m tcp --dport 443 -j RETURN', DETOUR, '-j DROP'], []],
  [
    'a final drop, which members skip too',
    ['-i docker0 -j RETURN', DETOUR, JUMP, LOG, '-j DROP', FILTER],
    [],
  ],
  [
    "a final drop after a return for other hosts' pods",
    ['-s 10.5.0.0/16 -i eth0 -j RETURN', DETOUR, JUMP, '-j DROP'],
    [],
  ],
  ['the rule and a final drop', [DETOUR, OFFICE_ONLY, FILTER, JUMP, '-j DROP'], [FILTER]],
  ['no drop after a list of pods', [DETOUR, OFFICE_ONLY, PERMIT, REJECT], [PERMIT, REJECT]],
  ["an interface's allow list in a chain", [DETOUR, '-i eth0 -j clients'], []],
  ['no queue', [DETOUR, OFFICE_ONLY, '-j NFQUEUE --queue-num 1'], ['-j NFQUEUE --queue-num 1']],
])('in DOCKER-USER, traffic between pods skips %s', (_, rules, copies) => {
  const chains = {
    FORWARD: [USER, JUMP],
    'DOCKER-USER': [FIRST, ...rules],
    POLICY: [],
    clients: ['-m set --match-set office src -j RETURN', PERMIT, REJECT],
    office: [OFFICE_ONLY],
    deny: [LOG, REJECT],
    f2b: ['-s 198.51.100.7/32 -j DROP', '-j RETURN'],
  };
  const table = repaired(tableOf(chains, FIRST, JUMP, DETOUR));
  expect(table).toMatchObject(tableOf({ ...chains, 'TSFLANNEL-PODS-USER': [...copies, '-j RETURN'] }));
  expect(repair(chainsOf(table), WANTED)).toEqual([]);
  const removed = restore(table, repair(chainsOf(table), { rules: null, routing: null }));
  expect(JSON.stringify(removed)).not.toContain('TSFLANNEL');
});

test('a native rule is never copied, because iptables would refuse the whole table', () => {
  const user = [OFFICE_ONLY, '-m nft --nft "ip saddr @banned" -j DROP'];
  const table = tableOf({ FORWARD: [USER], 'DOCKER-USER': user });
  expect(repair(chainsOf(table), WANTED).join()).not.toContain('--nft');
});

test('the final drop of a chain for all new connections is not copied', () => {
  const user = [OFFICE_ONLY, '-m conntrack --ctstate NEW -j mine'];
  const accept = '-s 10.5.2.2/32 -j ACCEPT';
  const table = repaired(tableOf({ FORWARD: [USER], 'DOCKER-USER': user, mine: [accept, '-j DROP'] }));
  expect(table).toMatchObject(tableOf({ 'TSFLANNEL-PODS-USER-1': [accept, '-j RETURN'] }));
});

const ACCEPT_POD = '-s 10.5.2.2/32 -j ACCEPT';
const RESET = '-p tcp -j REJECT --reject-with tcp-reset';

test.each<[string, Chains]>([
  [
    'is shared, after an accepted pod',
    { 'DOCKER-USER': [ACCEPT_POD, DETOUR, '-j shared'], shared: [RESET, REJECT] },
  ],
  [
    'is shared and accepts a pod',
    { 'DOCKER-USER': [DETOUR, '-g shared'], shared: [ACCEPT_POD, RESET, REJECT] },
  ],
  [
    'is shared, below another chain',
    { 'DOCKER-USER': [DETOUR, '-j mine'], mine: ['-j shared'], shared: [MARKED, REJECT] },
  ],
  [
    'has no selective drop',
    {
      'DOCKER-USER': [DETOUR, '-j shared', '-p tcp -j ACCEPT', REJECT],
      shared: ['-m set --match-set office src -j RETURN', REJECT],
    },
  ],
  [
    'is shared and has sets',
    {
      'DOCKER-USER': [DETOUR, '-j shared'],
      shared: ['-m set --match-set banned src -j DROP', '-m set --match-set office src -j ACCEPT', REJECT],
    },
  ],
])('traffic between pods skips all drops of a chain that ends in a final drop and %s', (_, chains) => {
  const table = repaired(tableOf({ INPUT: ['-j shared'], FORWARD: [USER], ...chains }, DETOUR));
  const rules = Object.values(table).flatMap((chain) => chain.rules);
  const userRules = rules.filter(
    (rule) => rule.startsWith('-A DOCKER-USER') && !rule.includes('-j TSFLANNEL-'),
  );
  expect(userRules).toEqual(tableOf(chains)['DOCKER-USER']?.rules);
  expect(rules.filter((rule) => /^-A TSFLANNEL-PODS-USER.* -j (DROP|REJECT)/.test(rule))).toEqual([]);
  expect(WANTED.pods && planDetour(chainsOf(table), WANTED.pods)).toMatchObject({ obstacle: null });
  expect(repair(chainsOf(table), WANTED)).toEqual([]);
});

test('a filter in a shared chain holds if pods can return before that chain', () => {
  const user = ['-p tcp -m tcp --dport 443 -j RETURN', '-j shared'];
  const chains = { INPUT: ['-j shared'], FORWARD: [USER], 'DOCKER-USER': user, shared: [FILTER, REJECT] };
  const table = repaired(tableOf(chains));
  expect(table).toMatchObject(tableOf({ 'TSFLANNEL-PODS-USER-1': [FILTER, '-j RETURN'] }));
});

test('a filter in a skipped chain holds for an earlier jump to that chain', () => {
  const chains = {
    FORWARD: [USER],
    'DOCKER-USER': ['-j mine', '-j shared'],
    mine: ['-p tcp -m tcp --dport 443 -j RETURN', '-j shared'],
    shared: [FILTER, REJECT],
  };
  const table = repaired(tableOf(chains));
  expect(table).toMatchObject(tableOf({ 'TSFLANNEL-PODS-USER-1': [FILTER, '-j RETURN'] }));
});

test('a drop that pods skip at the first jump to its chain holds at a second jump, after a list of pods', () => {
  const chains = { FORWARD: [USER], 'DOCKER-USER': ['-j ports', PERMIT, '-j ports'], ports: [RESET] };
  expect(repaired(tableOf(chains))).toMatchObject(
    tableOf({
      'TSFLANNEL-PODS-USER': [PERMIT, '-j TSFLANNEL-PODS-USER-1', '-j RETURN'],
      'TSFLANNEL-PODS-USER-1': [RESET, '-j RETURN'],
    }),
  );
});

test.each([
  ['a ban', ['-m set --match-set banned src -j DROP']],
  ['an accept', ['-m set --match-set friends src -j ACCEPT']],
  ['a return before an accept', ['-i eth0 -m set --match-set friends src -j RETURN', '-p tcp -j ACCEPT']],
])('under a final drop, %s is copied with its set, and pods return to FORWARD', (_, rules) => {
  const chains = { FORWARD: [USER, FILTER], 'DOCKER-USER': ['-j mine'], mine: [...rules, REJECT] };
  expect(repaired(tableOf(chains))).toMatchObject(
    tableOf({ FORWARD: [USER, FILTER, JUMP], 'TSFLANNEL-PODS-USER-1': [...rules, '-j RETURN'] }),
  );
});

test.each<[string, boolean, Chains]>([
  ['a drop for a pod', false, { FORWARD: [USER, FILTER] }],
  [
    "a controller's filter",
    false,
    { FORWARD: [USER, '-j policy'], policy: ['-m mark ! --mark 0x1 -j DROP'] },
  ],
  ['a filter beside its final drop', false, { FORWARD: [USER, '-j mine'], mine: [FILTER, REJECT] }],
  ['only a final drop', true, { FORWARD: [USER, REJECT] }],
  ['a filter before DOCKER-USER', true, { FORWARD: [FILTER, USER] }],
  [
    'only the drops of kube-proxy and Docker',
    true,
    {
      FORWARD: [USER, '-j DOCKER-INTERNAL', '-j KUBE-SERVICES', '-m conntrack --ctstate INVALID -j DROP'],
      'DOCKER-INTERNAL': ['! -d 172.18.0.0/16 -i br-1 -j DROP'],
      'KUBE-SERVICES': ['-d 10.96.0.9/32 -j REJECT', '-p tcp -m addrtype --dst-type LOCAL -j REJECT'],
    },
  ],
])(
  'with %s in FORWARD, members are accepted before the final drop of DOCKER-USER: %s',
  (_, isAccepted, chains) => {
    const table = repaired(tableOf({ ...chains, 'DOCKER-USER': [REJECT] }));
    expect(table['DOCKER-USER']?.rules.includes(`-A DOCKER-USER ${JUMP}`)).toBe(isAccepted);
    expect(repair(chainsOf(table), WANTED)).toEqual([]);
  },
);

test('a chain that bans and drops every sender does not add pods to its set', () => {
  const chains = { FORWARD: [USER], 'DOCKER-USER': ['-j ban'], ban: ['-j SET --add-set banned src', REJECT] };
  expect(repaired(tableOf(chains))).toMatchObject(tableOf({ 'TSFLANNEL-PODS-USER': ['-j RETURN'] }));
});

test('a chain is copied without its general drops, but whole if a rule for pods leads to it', () => {
  const table = repaired(
    tableOf({
      FORWARD: [USER],
      'DOCKER-USER': ['-j mine'],
      mine: ['-i eth0 -j deny', '-d 10.5.1.7/32 -j deny', '-d 10.5.1.9/32 -g deny'],
      deny: [LOG, REJECT],
    }),
  );
  expect(table).toMatchObject(
    tableOf({
      'TSFLANNEL-PODS-USER': ['-j TSFLANNEL-PODS-USER-2', '-j RETURN'],
      'TSFLANNEL-PODS-USER-2': [
        '-d 10.5.1.7/32 -j TSFLANNEL-PODS-USER-1',
        '-d 10.5.1.9/32 -g TSFLANNEL-PODS-USER-1',
        '-j RETURN',
      ],
      'TSFLANNEL-PODS-USER-1': [LOG, REJECT, '-j RETURN'],
    }),
  );
  expect(repair(chainsOf(table), WANTED)).toEqual([]);
  expect(JSON.stringify(repaired({ ...table, ...tableOf({ mine: [] }) }))).not.toContain('PODS-USER');
});

test.each<[string, readonly string[]]>([
  ['a later filter with a set', [OFFICE_ONLY, '-m set --match-set pods dst -j DROP']],
  ['a later accept with a set', [OFFICE_ONLY, '-m set --match-set pods src -j ACCEPT']],
  ['a list of accepted pods', ['-s 10.5.2.2/32 -p tcp -j ACCEPT', '-p tcp -j DROP']],
  ['a list of what all pods may do', ['-s 10.5.0.0/16 -d 10.5.0.0/16 -p tcp -j RETURN', '-j DROP']],
  ['a list of pods before a chain that drops', [PERMIT, '-p tcp -j deny']],
  ['an allow list that may have pods', ['-p tcp -m set ! --match-set clients src -j DROP']],
  ['a list of pods before a chain that filters', [PERMIT, '-j ports']],
  ['a list of pods two chains below a port', ['-p tcp -j outer']],
  ['a pod that a chain accepts', ['-s 10.5.2.2/32 -j allow', '-p tcp -j DROP']],
  ['a chain that accepts a pod', ['-j friends', '-p tcp -j DROP']],
  ['a pod that goes to another chain', ['-s 10.5.2.2/32 -g allow', '-j DROP']],
  ["a list with another host's pod", ['-s 10.5.2.2/32 -i eth0 -j RETURN', '-p tcp -j DROP']],
  ['a list with a tunnel', ['-d 10.5.1.8/32 -i flannel.1 -j RETURN', '-p tcp -j DROP']],
  ['a list of permitted pods', [PERMIT, REJECT]],
  [
    "ufw-docker's return of private senders",
    ['-m conntrack --ctstate INVALID -j DROP', '-s 10.0.0.0/8 -j RETURN', OFFICE_ONLY],
  ],
])('the detour ends with %s', (_, rules) => {
  const table = repaired(
    tableOf({
      FORWARD: [USER],
      'DOCKER-USER': [DETOUR, ...rules],
      'TSFLANNEL-PODS-USER': [],
      deny: [LOG, REJECT],
      allow: [LOG, '-j ACCEPT'],
      friends: ['-s 10.5.2.2/32 -j ACCEPT'],
      ports: ['-p tcp -j DROP'],
      outer: ['-j inner'],
      inner: ['-s 10.5.2.2/32 -j ACCEPT', '-j DROP'],
    }),
  );
  expect(JSON.stringify(table)).not.toContain('PODS-USER');
  expect(repair(chainsOf(table), WANTED)).toEqual([]);
});

test('one transaction adds the jump to DOCKER-USER and replaces misplaced jumps', () => {
  const table = repaired(tableOf({ FORWARD: [JUMP, FILTER, REJECT, JUMP] }));
  expect(table).toMatchObject(tableOf({ FORWARD: [USER, FILTER, JUMP, REJECT] }));
});

test("Docker's former subnet keeps its early accepts beside pods", () => {
  const family = firewallFamily({ draining: [toCidr('10.5.9.0/24')] });
  const early = forwardChainRules(family, [], PODS).join('\n');
  expect(early).toContain('-s 10.5.0.0/16 -d 10.5.9.0/25 -j ACCEPT');
  expect(early).toContain('! --ctorigdst 10.5.9.0/24 -j RETURN');
  expect(early).not.toMatch(/10\.5\.1\..*ACCEPT/);
  expect(podChain(family, [], PODS)?.rules.join()).not.toContain('10.5.9.');
});
