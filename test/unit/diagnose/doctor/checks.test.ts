/** Every check of `doctor`: with a healthy host, with each fault that it has to report, and with what it has to ignore. */

import { readFileSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { nodeIdOfName } from '../../../../src/agent/kubernetes/annotations.ts';
import { problem as createProblem, entryOf, fixNeedsAgent } from '../../../../src/api/problems/catalogue.ts';
import { parseProblem } from '../../../../src/api/status.ts';
import { CHECKS, type CheckResult, examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { toCidr } from '../../../../src/lib/net/cidr.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import {
  address,
  chain,
  engine,
  healthy,
  link,
  ourChains,
  probed,
  running,
  state,
} from '../../../support/samples/doctor.ts';
import { relayedPeer } from '../../../support/samples/status.ts';
import {
  damages,
  dockerDown,
  stopped,
  withContact,
  withForeignChain,
  withKernel,
  withPart,
  withPeer,
  withRules,
  withStatus,
} from './damages.ts';

const findingsOf = (record: HostRecord) => examine(record).flatMap(({ findings }) => findings);

function check(code: string, record: HostRecord): CheckResult {
  const found = examine(record).find((result) => result.code === code);
  if (found === undefined) throw new Error(`there is no ${code}`);
  return found;
}

describe('every doctor check', () => {
  test('passes on a healthy host', () => {
    expect(examine(healthy).filter(({ state: found }) => found !== 'ok')).toEqual([]);
  });

  describe.each(Object.entries(damages))('%s reports', (code, cases) => {
    test.each(cases)('%s: %s', (problem, text, record) => {
      const result = check(code, record);
      expect(['warning', 'failed']).toContain(result.state);
      const finding = result.findings.find((each) => each.code === problem);
      expect(finding?.text).toContain(text);
      expect(finding?.text).toMatch(/^[^\n]+\.$/);
      expect(finding?.fix).toMatch(/^[^\n]+\.$/);
    });
  });

  test('has a test fault that it reports', () => {
    expect(Object.keys(damages)).toEqual(CHECKS.map(({ code }) => code));
  });

  test('is listed in docs/reference/doctor.md', () => {
    const text = readFileSync(new URL('../../../../docs/reference/doctor.md', import.meta.url), 'utf8');
    const rows = text.split('\n').filter((line) => /^\| D\d+ \|/.test(line));
    expect(rows).toEqual(CHECKS.map(({ code, title, looksAt }) => `| ${code} | ${title} | ${looksAt} |`));
  });

  test('has a unique code', () => {
    const codes = CHECKS.map(({ code }) => code);
    expect(codes).toEqual(codes.map((_, place) => `D${String(place + 1).padStart(2, '0')}`));
  });
});

test.each([
  ['agent-not-running', 'kubectl logs'],
  ['network-in-use', "a Node's podCIDR"],
])('doctor gives a Kubernetes node its own advice for %s', (code, advice) => {
  const [, , record = healthy] =
    Object.values(damages)
      .flat()
      .find(([damage]) => damage === code) ?? [];
  const node: HostRecord = { ...record, membership: { state: 'kubernetes', nodeId: nodeIdOfName('own') } };
  expect(findingsOf(node).find((finding) => finding.code === code)?.fix).toContain(advice);
});

test('doctor does not require a learner to accept connections while it is connected', () => {
  const findings = (lastContactMs: number | null): readonly string[] => {
    const members = (running.members ?? []).map(
      (member) => ({ ...member, role: 'learner', lastContactMs }) as const,
    );
    const record = { ...withContact({ outcome: 'silent' }), agent: { ...running, members } };
    return check('D11', record).findings.map(({ code }) => code);
  };
  expect(findings(500)).toEqual([]);
  expect(findings(null)).toContain('tcp-blocked');
});

describe('doctor without an agent', () => {
  test('skips the checks that need the agent, says so, and runs the others', () => {
    const skipped = examine(stopped).filter(({ state: found }) => found === 'skipped');
    expect(skipped.map(({ code }) => code)).toEqual(['D05', 'D06', 'D10', 'D18', 'D19', 'D21', 'D22', 'D24']);
    for (const { reason } of skipped) expect(reason).toBe('requires a running agent');
    const wrong = examine(stopped).filter(({ state: found }) => found !== 'skipped' && found !== 'ok');
    expect(wrong.map(({ code }) => code)).toEqual(['D23']);
  });

  test('finds no fault on a host that never joined', () => {
    const unknown = { unknown: 'nobody knows' };
    const record: HostRecord = {
      ...stopped,
      membership: { state: 'none', nodeId: null },
      snapshot: null,
      contacts: [],
      disk: unknown,
      kernel: unknown,
      firewall: unknown,
      hostSettings: unknown,
      interface: unknown,
      engine: { value: null },
      subnetFile: { path: '/run/flannel/subnet.env', exists: false, variables: {} },
    };
    expect(findingsOf(record)).toEqual([]);
    for (const { state: found, reason } of examine(record))
      if (found === 'skipped') expect(reason).toMatch(/\w/);
  });
});

describe('doctor reports each problem once', () => {
  test('a current check result overrides what the agent saw earlier', () => {
    const old = parseProblem({
      code: 'forwarding-off',
      severity: 'warning',
      text: 'It was off.',
      fix: 'Wait.',
    });
    const record = withStatus({ problems: [old] });
    expect(findingsOf(record)).toEqual([]);
    // If this check can see nothing, the agent's view counts.
    const blind = { ...record, hostSettings: { unknown: 'nobody knows' } };
    expect(check('D09', blind).findings).toEqual([old]);
  });

  test('a host that responds on neither path is reported as down, without separate path findings', () => {
    const record = withPeer({ path: 'down', direct: probed('dead'), vxlan: probed('dead') });
    expect(['D05', 'D06'].map((code) => check(code, record).state)).toEqual(['ok', 'ok']);
  });
});

describe('doctor reports no finding for', () => {
  test.each([
    ['a drop of other addresses', withForeignChain(['ip daddr 192.0.2.0/24 drop'])],
    ['a drop that asks for a port', withForeignChain(['tcp dport 25 drop'])],
    [
      'a drop behind an accept of ours',
      withForeignChain(['ip saddr 10.5.0.0/16 ip daddr 10.5.0.0/16 accept', 'drop']),
    ],
    [
      'a reject of firewalld behind its policy for containers',
      withForeignChain(
        [
          'ct status dnat accept',
          'iifname "docker0" accept',
          'oifname "docker0" accept',
          'reject with icmpx admin-prohibited',
        ],
        {
          family: 'inet',
        },
      ),
    ],
    ['a drop of what comes in', withForeignChain(['drop'], { hook: 'input' })],
    ['a drop of the addresses in a blocklist', withForeignChain(['ip saddr @blocklist drop'])],
    [
      'an iptables drop that follows an accept of the container network',
      withRules('FORWARD', (rules) => [
        '-A FORWARD -s 10.5.0.0/16 -d 10.5.0.0/16 -j ACCEPT',
        '-A FORWARD -d 10.0.0.0/8 -j DROP',
        ...rules,
      ]),
    ],
    [
      "Docker's own table",
      withPart('firewall', {
        nftables: [...ourChains, chain('docker-bridges', 'f', { hook: 'forward', rules: ['drop'] })],
      }),
    ],
    [
      'a rule for a port in iptables',
      withRules('FORWARD', (rules) => ['-A FORWARD -p tcp -m tcp --dport 25 -j DROP', ...rules]),
    ],
  ])('%s', (_, record) => {
    expect(check('D04', record).findings).toEqual([]);
  });

  test("another program's bridge that holds this host's containers", () => {
    const record = withKernel({ addresses: [...state.addresses, address('cni0', '10.5.1.65', 26)] }, healthy);
    expect(check('D16', record).findings).toEqual([]);
  });

  test.each([[[]], [['web']]])(
    'a Docker outside the subnet that a CNI bridge has, with the containers %j',
    (containers) => {
      const addresses = state.addresses.map((one) =>
        one.iface === 'docker0' ? { ...one, iface: 'cni0' } : one,
      );
      const links = [...state.links, link('cni0', { kind: 'bridge' })];
      const networks = engine.networks.map((one) => ({
        ...one,
        subnets: [toCidr('172.17.0.0/16')],
        containers,
      }));
      const record = withPart('engine', { networks }, withKernel({ links, addresses }, healthy));
      expect(check('D15', record).findings).toEqual([]);
    },
  );

  test('a lower MTU, a clock that is seconds off, or a non-member on this L2', () => {
    const ports = [{ bridge: 'docker0', name: 'v', mtu: 1400 }];
    expect(findingsOf(withPart('kernel', { ports }))).toEqual([]);
    expect(findingsOf(withContact({ clockAheadMs: 9_000 }))).toEqual([]);
    expect(findingsOf(withContact({ ip: toIp('10.0.0.99'), clockAheadMs: null }))).toEqual([]);
  });
});

test("doctor accepts a policy for one pod, and reports a missing jump to the pods' accepts", () => {
  const addresses = state.addresses.map((each) =>
    each.iface === 'docker0' ? { ...each, iface: 'cni0' } : each,
  );
  const links = [...state.links, link('cni0', { kind: 'bridge' })];
  const policy = withRules('FORWARD', (rules) => ['-A FORWARD -d 10.5.1.2/32 -j DROP', ...rules]);
  expect(check('D04', withKernel({ links, addresses }, policy)).findings).toEqual([]);
  const unused = withRules('TSFLANNEL-PODS', () => ['-A TSFLANNEL-PODS -j ACCEPT']);
  expect(check('D04', unused).findings).toMatchObject([{ code: 'firewall-missing' }]);
});

test('the host facts that doctor collects are plain JSON', () => {
  expect(JSON.parse(JSON.stringify(healthy))).toEqual(healthy);
});

test("a Docker network on the host's draining subnet is not a fault", () => {
  const { snapshot } = healthy;
  if (snapshot?.own == null) throw new Error('the healthy host has a lease');
  const own = { ...snapshot.own, subnet: toCidr('10.5.200.0/24') };
  const moving = { ...healthy, snapshot: { ...snapshot, own, draining: [snapshot.own] } };
  expect(check('D14', moving).findings).toEqual([]);
});

test("Docker's FORWARD policy is not blamed while tsflannel's chain is missing", () => {
  const { findings } = check(
    'D04',
    withRules('TSFLANNEL-FORWARD', () => []),
  );
  expect(findings.map(({ code }) => code)).toEqual(['firewall-missing']);
});

test('a VPN that carries only its own addresses is not taken for an L2 with a source/destination check', () => {
  const record = withPeer({ path: 'vxlan', direct: probed('dead') });
  const links = state.links.map((link) =>
    link.name === 'eth0' ? { ...link, kind: 'tun', mac: null } : link,
  );
  expect(findingsOf(record)).toMatchObject([{ code: 'direct-dead' }]);
  expect(findingsOf(withKernel({ links }, record))).toEqual([]);
});

describe('a peer behind NAT', () => {
  test('is not reported if its router refuses connections', () => {
    const { contacts } = withContact({ outcome: 'refused' });
    expect(check('D11', { ...healthy, contacts }).findings).toHaveLength(1);
    expect(check('D11', { ...withPeer({ behindNat: true }), contacts }).findings).toEqual([]);
  });

  test('is named with its relay, which is no problem', () => {
    expect(check('D06', withPeer(relayedPeer))).toMatchObject({
      state: 'ok',
      notes: ['vps relays the traffic to host-b, which is behind NAT'],
    });
  });
});

describe('a stopped Docker that has the network tsflannel', () => {
  test('gets a note about --bip, and no finding, if no file tells its options', () => {
    expect(check('D15', dockerDown)).toMatchObject({
      state: 'skipped',
      notes: [expect.stringContaining('cannot start with a --bip in 10.5.1.0/24')],
    });
  });

  test('gets neither if its --bip is elsewhere', () => {
    const bip = { subnet: toCidr('172.18.0.0/16'), file: '/etc/docker/daemon.json' };
    const { findings, notes } = check('D15', { ...dockerDown, bip });
    expect([findings, notes]).toEqual([[], undefined]);
  });
});

test('a disabled service gets a note, and no finding', () => {
  expect(check('D23', healthy).notes).toBeUndefined();
  expect(check('D23', { ...healthy, isServiceDisabled: true })).toMatchObject({
    state: 'ok',
    notes: [expect.stringContaining('"systemctl enable tsflannel"')],
  });
});

test('pods with too large an MTU get no advice for Docker', () => {
  const withBridge = withKernel(
    { addresses: [...state.addresses, address('cni0', '10.5.1.1', 24)] },
    healthy,
  );
  const record = withPart('kernel', { ports: [{ bridge: 'cni0', name: 'veth0', mtu: 9000 }] }, withBridge);
  expect(check('D07', record).findings).toMatchObject([
    { fix: expect.stringContaining('Recreate those pods') },
  ]);
});

test('on a marked host, the recovery plan replaces all advice to start the agent', () => {
  const agent = {
    state: 'stopped',
    mark: { text: 'It was rolled back.', fix: 'Run "tsflannel rejoin".' },
  } as const;
  const shown = Object.values(damages)
    .flat()
    .flatMap(([, , record]) => examine({ ...record, agent }))
    .flatMap(({ findings }) => findings.filter(({ explainedBy }) => explainedBy === undefined));
  const fixes = shown.map(({ fix }) => fix);
  expect(fixes).toContain(agent.mark.fix);
  expect(fixes.filter((fix) => /start the agent|doctor --fix/i.test(fix))).toEqual([]);
});

test('a marked host still shows advice that needs no agent', () => {
  const agent = { state: 'stopped', mark: { text: 'It was rolled back.', fix: 'Rejoin.' } } as const;
  const { findings } = check('D13', withPart('disk', { readOnly: true }, { ...healthy, agent }));
  expect(findings).toEqual([createProblem('disk-read-only', { dataDir: healthy.dataDir })]);
});

test('the facts decide whether the advice needs an agent, for a problem with several variants', () => {
  const forwardingOff = (cutsOff: boolean) => createProblem('forwarding-off', { sysctl: 'any', cutsOff });
  expect(fixNeedsAgent(forwardingOff(true))).toBe(true);
  expect(fixNeedsAgent(forwardingOff(false))).toBe(false);
});

test.each([
  'docker-network-open-at-boot',
  'container-stuck',
  'containers-outside-lease',
  'docker-not-running',
])("keeps the agent's report of %s, however its release words it", (code) => {
  const reported = parseProblem({ code, severity: 'warning', text: 'An old text.', fix: 'An old fix.' });
  expect(findingsOf(withStatus({ problems: [reported] }))).toEqual([reported]);
});

describe('a Docker that does not respond', () => {
  test('is a finding that names its log, if the agent misses it', () => {
    const reported = withStatus({ problems: [createProblem('docker-not-running', {})] });
    const { findings } = check('D15', { ...reported, engine: { value: null } });
    expect(findings).toMatchObject([{ fix: expect.stringContaining('journalctl') }]);
  });

  test('is not to be started while its --bip is taken', () => {
    const [, , record] = damages['D15']?.find(([, text]) => text.startsWith('Docker cannot start')) ?? [];
    const { agent } = withStatus({ problems: [createProblem('docker-not-running', {})] });
    expect(check('D15', { ...healthy, ...record, agent }).findings).toMatchObject([
      { code: 'docker-not-running', explainedBy: 'docker-bip-taken' },
      { code: 'docker-bip-taken' },
    ]);
  });

  test('is not called stopped if it listens on another socket', () => {
    const found = createProblem('docker-on-other-socket', { expected: '/run/docker.sock', found: null });
    const record = { ...healthy, engine: { value: null }, dockerStart: [found] };
    expect(findingsOf(record)).toEqual([found]);
    expect(JSON.stringify(examine(record))).not.toContain('Docker is not running');
  });
});

test.each(['ip protocol icmp drop', 'ip saddr 10.5.2.0/24 ct state new drop'])(
  'the deliberate rule "%s" gets only an advisory finding',
  (rule) => {
    const findings = findingsOf(withForeignChain([rule]));
    expect(findings.map(({ code, severity }) => [severity, entryOf(code)?.isAdvisory])).toEqual([
      ['warning', true],
    ]);
  },
);
