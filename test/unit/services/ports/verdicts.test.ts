import { describe, expect, test } from 'vitest';
import type { TargetState } from '../../../../src/api/ports.ts';
import type { Target } from '../../../../src/services/ports/targets.ts';
import { entryStatus, planProblems, targetStatus } from '../../../../src/services/ports/verdicts.ts';
import { node } from '../../../support/samples/cluster-state.ts';
import { host } from '../../../support/samples/services.ts';
import { planOf, published, READY, use } from './samples.ts';

const TUNNEL_PORT = 4789;
const target = (name: string, state: TargetState): Target => ({ host: host(name, []), state });

test.each<[TargetState, RegExp, RegExp]>([
  ['ready', /^$/, /^$/],
  ['partial', /on nas publish only a part of 53\/udp/, /Publish the other ports/],
  ['unhealthy', /publishes 53\/udp on nas has not passed its health check/, /tsflannel ps/],
  ['stopping', /publishes 53\/udp on nas is stopping/, /tsflannel ps/],
  ['one-address', /publishes 53\/udp on nas .* one address only/, /all addresses: "-p 0.0.0.0:53:PORT\/udp"/],
  [
    'unpublished',
    /No running container on nas publishes 53\/udp/,
    /Start one there with "-p 0.0.0.0:53:PORT\/udp".*host's network/,
  ],
  ['unreachable', /nas is unreachable/, /tsflannel why nas/],
  ['no-tunnel', /nas does not respond through the tunnel/, /Open UDP port 4789 .*tsflannel status --all/],
  ['unknown', /agent on nas is not responding/, /Start that agent/],
])(
  'the status of a target that is %s names the published port, the cause and the advice',
  (state, reason, fix) => {
    const { port } = planOf(['5353:53/udp', [1], [2]], []);
    expect(targetStatus(port, target('nas', state), TUNNEL_PORT)).toEqual({
      port: '5353:53/udp',
      state: 'target',
      reason: expect.stringMatching(reason),
      fix: expect.stringMatching(fix),
      targets: [{ name: 'nas', state, active: false }],
    });
  },
);

test('the advice for a range publishes the same numbers, on all addresses', () => {
  const plan = planOf(['27015-27030/udp', [1], [2]], []);
  expect(entryStatus(plan, TUNNEL_PORT).fix).toContain('"-p 0.0.0.0:27015-27030:27015-27030/udp"');
});

describe('the verdict of an entry', () => {
  test.each([
    ['no-rules', [READY], { state: 'served', reason: '' }],
    [
      'no-rules',
      [],
      {
        state: 'unserved',
        fix: expect.stringMatching(/^Run "podman network reload --all" on host-2.* ufw.* flannel-ports/),
      },
    ],
    [
      'no-runtime',
      [],
      { state: 'unknown', reason: expect.stringMatching(/^Podman on host-2 is not responding/) },
    ],
  ] as const)('uses the cause %s only if it fits the list %j', (cause, list, expected) => {
    const faults = new Map([[node(2), [{ port: '80/tcp', cause, runtime: 'Podman' as const }]]]);
    const plan = planOf(['80', [1], [2]], [{}, ...list], { faults });
    expect(entryStatus(plan, TUNNEL_PORT)).toMatchObject(expected);
  });

  test('tries a target host whose rules seem to be missing before one without a container', () => {
    const faults = new Map([[node(2), [{ port: '80/tcp', cause: 'no-rules', runtime: 'Docker' } as const]]]);
    const { active } = planOf(['80', [1], [1, 2, 3]], [], { faults });
    expect(active.map(({ host }) => host.memberName)).toEqual(['host-2']);
  });

  test('is served while one target serves, and explains the others without a problem', () => {
    const plan = planOf(['80', [1], [2, 3]], [{}, READY], { unresponsive: [3] });
    expect(entryStatus(plan, TUNNEL_PORT)).toEqual({
      port: '80/tcp',
      state: 'served',
      reason: expect.stringMatching(/^Host host-3 does not respond/),
      fix: expect.stringMatching(/UDP port 4789/),
      targets: [
        { name: 'host-2', state: 'ready', active: true },
        { name: 'host-3', state: 'no-tunnel', active: false },
      ],
    });
    expect(planProblems(plan, TUNNEL_PORT)).toEqual([]);
  });

  test('is served by a target that publishes a part of the range', () => {
    const plan = planOf(['80-89', [1], [2]], [{}, published('partial', '80-89/tcp')]);
    expect(entryStatus(plan, TUNNEL_PORT).state).toBe('served');
  });

  test("is unknown, and no problem, while the target's agent is gone", () => {
    const plan = planOf(['80', [1], [2]], [{}, { liveness: 'agent-gone' }]);
    expect(entryStatus(plan, TUNNEL_PORT).state).toBe('unknown');
    expect(planProblems(plan, TUNNEL_PORT)).toEqual([]);
  });

  test('is a problem with the cause and the advice if no target serves', () => {
    expect(planProblems(planOf(['80', [1], [2]], [], { unresponsive: [2] }), TUNNEL_PORT)).toMatchObject([
      {
        code: 'port-not-served',
        text: expect.stringMatching(/80\/tcp is not served\. Host host-2/),
        fix: expect.stringMatching(/4789/),
      },
    ]);
  });

  test('explains at most four targets, and gives the same advice once', () => {
    const targets = ['a', 'b', 'c', 'd', 'e'].map((name) => target(name, 'unhealthy'));
    const { reason, fix } = entryStatus({ ...planOf(['80', [1], [2]], []), targets }, TUNNEL_PORT);
    expect(reason.match(/ on \w /g)).toEqual([' on a ', ' on b ', ' on c ', ' on d ']);
    expect(reason).toContain('check. The container');
    expect(fix.match(/tsflannel ps/g)).toHaveLength(1);
  });

  test('advises to replace or remove a port whose targets have all left', () => {
    const plan = { ...planOf(['2222:22', [1], [2]], []), targets: [], active: [] };
    expect(entryStatus(plan, TUNNEL_PORT)).toMatchObject({
      state: 'unserved',
      reason: expect.stringMatching(/None of its target hosts is a member/),
      fix: expect.stringMatching(/"tsflannel port rm 2222:22\/tcp"/),
    });
  });

  test('is kept if the host uses the whole port, whatever the targets do', () => {
    const plan = planOf(['80', 'all', [2]], [], { uses: [use('80', 'a program')] });
    expect(entryStatus(plan, TUNNEL_PORT)).toMatchObject({
      state: 'kept',
      reason: expect.stringMatching(/uses 80\/tcp by a program\.$/),
      fix: expect.stringMatching(/Free the port/),
      targets: [{ name: 'host-2', active: false }],
    });
    expect(planProblems(plan, TUNNEL_PORT)).toMatchObject([
      { code: 'port-clash', text: expect.stringMatching(/80\/tcp by a program\. The host keeps/) },
    ]);
  });

  test('names the kept part of a range before the targets, and reports kept and overridden uses apart', () => {
    const plan = planOf(['80-89', [1], [2]], [], {
      uses: [use('81', 'the cluster'), use('82', 'a program')],
    });
    expect(entryStatus(plan, TUNNEL_PORT).reason).toMatch(
      /uses 81\/tcp by the cluster\. No running container/,
    );
    expect(planProblems(plan, TUNNEL_PORT)).toMatchObject([
      { code: 'port-not-served' },
      { code: 'port-clash', text: expect.stringMatching(/: 81\/tcp by the cluster\. The host keeps/) },
      {
        code: 'port-clash',
        text: expect.stringMatching(/: 82\/tcp by a program\. .*reach the target host instead/),
      },
    ]);
  });
});
