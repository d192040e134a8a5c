import * as fc from 'fast-check';
import { expect, test } from 'vitest';
import { sizeOf } from '../../../../../src/cluster/state/containers/digest.ts';
import {
  applyLabelChanges,
  labelChanges,
} from '../../../../../src/cluster/state/containers/label-changes.ts';
import {
  type LabelGroup,
  roomFor,
  selectLabels,
} from '../../../../../src/cluster/state/containers/shared-labels.ts';
import { decodeState, encodeState } from '../../../../../src/cluster/state/state.ts';
import { HOST_LABELS_BYTES_MAX, SIDECARS_MAX } from '../../../../../src/config/limits.ts';
import { canonicalJson } from '../../../../../src/lib/text/strict-json.ts';
import { node } from '../../../../support/samples/cluster-state.ts';
import { group, SHOP, shopCluster } from '../../../../support/samples/shop.ts';

const LABELS = { 'traefik.enable': 'true', 'caddy_0.tls': 'a=b', password: 'secret' };
const COMMANDS = [{ kind: 'set-labels' }, { kind: 'change-labels', gone: [] }] as const;

test('a prefix is a whole first component, in any case and with a number', () => {
  const keys = ['Traefik.http.middlewares', 'caddy', 'caddy_12.tls', 'com.docker.compose.service'];
  const others = ['traefikx.a', 'a.traefik', 'com.docker.compose.project.working_dir'];
  const labels = Object.fromEntries([...keys, ...others].map((key) => [key, '']));
  expect(Object.keys(selectLabels(labels, ['traefik', 'caddy']))).toEqual(keys);
});

test.each(COMMANDS)(
  '$kind stores only shared labels, which go with their prefix, option or host',
  (command) => {
    const { log, apply } = shopCluster(2, 9);
    for (const host of [1, 2])
      apply({ ...command, nodeId: node(host), groups: [group('a', `10.6.${host}.2`, LABELS)] });
    const stored = (): string => Buffer.from(encodeState(log.state)).toString();
    expect(decodeState(encodeState(log.state))?.labels).toEqual(log.state.labels);
    expect(stored()).toContain('caddy_0');
    expect(stored()).not.toContain('password');
    apply({ kind: 'network-update', id: SHOP, shareLabels: ['traefik'] });
    expect(stored()).not.toContain('caddy');
    apply({ kind: 'member-remove', nodeId: node(2), keepsLease: true });
    expect([...log.state.labels.keys()]).toEqual([node(1)]);
    apply({ kind: 'network-update', id: SHOP, shareLabels: [] });
    expect(stored()).not.toContain('"labels"');
  },
);

test.each(COMMANDS)("$kind cannot share another host's address, or more than a limit", (command) => {
  const { log, apply } = shopCluster(2, 9);
  const overHost = Array.from({ length: 17 }, (_, n) =>
    group(`c${n}`, `10.6.2.${n + 2}`, { 'traefik.a': `${n}`.padEnd(16_000, 'é') }),
  );
  const overContainer = [group('large', '10.6.2.3', { 'traefik.a': 'x'.repeat(33_000) })];
  const sidecars = command.kind === 'set-labels' ? 1 : SIDECARS_MAX + 1;
  const overSidecars = Array.from({ length: sidecars + 1 }, (_, n) => group(`c${n}`, '10.6.2.3'));
  for (const groups of [overHost, overContainer, overSidecars])
    expect(apply({ ...command, nodeId: node(2), groups }).kind).toBe('refused');
  apply({ ...command, nodeId: node(2), groups: [group('far', '10.6.1.2')] });
  expect(log.state.labels.size).toBe(0);
});

test("a host's own labels do not count against its room", () => {
  const full = [group('a', '10.6.1.2', { a: 'x'.repeat(HOST_LABELS_BYTES_MAX - 1_000) })];
  const labels = new Map([1, 2, 3, 4, 5, 6].map((host) => [node(host), full]));
  expect(roomFor(labels, node(1))).toBe(HOST_LABELS_BYTES_MAX);
  expect(roomFor(labels, node(7))).toBeLessThan(6_000);
});

test('changes lead from any list to any other, and hold only the containers that differ', async () => {
  const entry = fc.record({ name: fc.constantFrom(...'abcdef'), address: fc.nat(2), label: fc.nat(2) });
  const lists = fc.uniqueArray(entry, { selector: ({ name }) => name }).map((entries) => {
    const groups = entries.map(({ name, address, label }) =>
      group(name, `10.6.1.${address}`, { é: `${label}` }),
    );
    return applyLabelChanges([], { groups, gone: [] });
  });
  const flat = (groups: readonly LabelGroup[]) =>
    groups
      .flatMap(({ labels, containers }) => containers.map((each) => JSON.stringify([each, labels])))
      .sort();
  await fc.assert(
    fc.property(lists, lists, (before, after) => {
      const changes = labelChanges(before, after);
      expect(flat(applyLabelChanges(before, changes))).toEqual(flat(after));
      expect(flat(changes.groups)).toEqual(flat(after).filter((each) => !flat(before).includes(each)));
      expect(sizeOf(after)).toBe(Buffer.byteLength(canonicalJson(after)));
    }),
  );
});
