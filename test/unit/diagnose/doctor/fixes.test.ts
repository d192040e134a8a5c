/** What `doctor --fix` plans and does. It leaves repairs to a running agent, and never overwrites a file. */

import { chmodSync, mkdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { applyFixes } from '../../../../src/diagnose/doctor/apply-fixes.ts';
import { examine } from '../../../../src/diagnose/doctor/checks.ts';
import type { HostRecord } from '../../../../src/diagnose/doctor/host-record.ts';
import { type PlannedFix, planFixes } from '../../../../src/diagnose/doctor/plan-fixes.ts';
import { serveFakeAgent } from '../../../support/fakes/fake-agent.ts';
import { healthy, sysctls } from '../../../support/samples/doctor.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';
import { damaged, stopped, withPart } from './damages.ts';

let root: string;
beforeEach(() => {
  root = temporaryDirectory();
});

function plan(record: HostRecord): readonly string[] {
  return planFixes(record, examine(record)).map(({ code, fix }) =>
    [code, fix.kind, ...(fix.kind === 'drop-in' ? [fix.to] : [])].join(' '),
  );
}

async function carryOut(
  record: HostRecord,
  planned = planFixes(record, examine(record)),
): Promise<readonly string[]> {
  const options = { timeoutMs: 15_000, root };
  return [...(await applyFixes(record, planned, options)).values()].flat();
}

const CHANGED_BY_UDEV = {
  name: 'flannel.1',
  mac: '02:00:00:00:00:99',
  linkFile: '/x.link',
  macPolicy: 'persistent',
};

describe('the plan of doctor --fix', () => {
  test('is empty on a healthy host, and never touches foreign objects', () => {
    expect(plan(healthy)).toEqual([]);
    for (const problem of [
      'foreign-route',
      'foreign-drop',
      'docker-pool-overlap',
      'device-conflict',
      'left-behind',
      'networkd-foreign-routes',
    ])
      expect([problem, ...plan(damaged(problem)).filter((each) => !each.endsWith('resync'))]).toEqual([
        problem,
      ]);
  });

  test.each([
    ['firewall-missing', ['D04 resync']],
    ['strict-reverse-path', ['D08 resync']],
    ['forwarding-off', ['D09 resync']],
    ['subnet-file-missing', ['D16 resync']],
    ['data-dir-open', ['D13 private-directory']],
    ['network-manager-device', ['D03 unmanage-devices']],
    ['network-manager-docker0', ['D03 unmanage-docker0']],
    ['device-mac-changed', ['D03 resync']],
  ])('handles %s when an agent is running', (problem, fixes) => {
    expect(plan(damaged(problem))).toEqual(fixes);
  });

  test('leaves forwarding off without an agent, because only the agent installs the ingress filter', () => {
    const withoutAgent = (problem: string): HostRecord => ({
      ...damaged(problem),
      agent: { state: 'stopped' },
    });
    expect(plan(withoutAgent('forwarding-off'))).toEqual([]);
    expect(plan(withoutAgent('firewall-missing'))).toEqual([]);
    expect(plan(withoutAgent('strict-reverse-path'))).toEqual(['D08 reverse-path']);
    expect(plan(withoutAgent('subnet-file-missing'))).toEqual(['D16 subnet-file']);
    expect(plan(withoutAgent('subnet-file-mtu'))).toEqual(['D07 subnet-file']);
  });

  test("adds a udev policy if udev assigned the device's MAC", () => {
    const record = withPart('hostSettings', { devices: [CHANGED_BY_UDEV] });
    expect(plan(record)).toEqual(['D03 drop-in /etc/systemd/network/50-tsflannel.link', 'D03 resync']);
  });
});

describe('doctor --fix', () => {
  test("installs NetworkManager's file, and keeps an edited one", async () => {
    const path = join(root, 'etc/NetworkManager/conf.d/tsflannel.conf');
    mkdirSync(join(root, 'etc/NetworkManager'), { recursive: true });
    await carryOut(damaged('network-manager-device'));
    expect(readFileSync(path, 'utf8')).toContain('managed=0');
    writeFileSync(path, 'mine');
    await carryOut(damaged('network-manager-device'));
    expect(readFileSync(path, 'utf8')).toBe('mine');
  });

  test("installs udev's file, and says how to activate it", async () => {
    const record = withPart('hostSettings', { devices: [CHANGED_BY_UDEV] });
    const [sentence] = await carryOut(record);
    const [, path = ''] = /^Wrote (\S+); it takes effect with ".+"\.$/.exec(sentence ?? '') ?? [];
    expect(readFileSync(join(root, path), 'utf8')).toMatch(/MACAddressPolicy/);
    expect(statSync(join(root, path)).mode & 0o777).toBe(0o644);
    writeFileSync(join(root, path), 'mine');
    expect(await carryOut(record)).toContain(`Not done: ${path} already exists and is never overwritten.`);
    expect(readFileSync(join(root, path), 'utf8')).toBe('mine');
  });

  test('restricts the permissions of the data directory', async ({ skip }) => {
    skip(process.getuid?.() !== 0, 'needs root');
    const dataDir = join(root, 'data');
    mkdirSync(dataDir);
    chmodSync(dataDir, 0o777);
    const record = { ...damaged('data-dir-open'), dataDir };
    expect(await carryOut(record)).toEqual([`Made ${dataDir} accessible to root only.`]);
    expect(statSync(dataDir).mode & 0o777).toBe(0o700);
  });

  test.each([healthy.interface, { unknown: 'no interface' }])(
    'writes subnet.env from the lease, whether or not the interface is known',
    async (found) => {
      const path = join(root, 'run', 'subnet.env');
      const record = { ...stopped, interface: found, subnetFile: { path, exists: false, variables: {} } };
      expect(await carryOut(record)).toEqual([`Wrote ${path} from the lease that is stored on this host.`]);
      expect(readFileSync(path, 'utf8')).toBe(
        'FLANNEL_NETWORK=10.5.0.0/16\nFLANNEL_SUBNET=10.5.1.1/24\nFLANNEL_MTU=1500\nFLANNEL_IPMASQ=false\n',
      );
    },
  );

  test('sends the agent one request, however many checks need it', async () => {
    const { asked } = await serveFakeAgent(root);
    const forwardingOff = { sysctls: { ...sysctls, 'net/ipv4/ip_forward': '0' } };
    const done = await carryOut({
      ...withPart('hostSettings', forwardingOff, damaged('firewall-missing')),
      runDir: root,
    });
    expect(done).toEqual(Array(2).fill('Triggered a full reconciliation in the agent.'));
    expect(asked('resync')).toHaveLength(1);
  });

  test('reports a failed fix and applies the rest', async () => {
    const missing = join(root, 'nowhere');
    const record = { ...damaged('data-dir-open'), dataDir: missing, runDir: missing };
    const planned: readonly PlannedFix[] = [
      { code: 'D04', fix: { kind: 'resync' } },
      { code: 'D13', fix: { kind: 'private-directory' } },
    ];
    const done = await carryOut(record, planned);
    expect(done).toEqual([
      expect.stringMatching(/^Not done: No agent is running/),
      expect.stringMatching(/^Not done: ENOENT/),
    ]);
  });
});
