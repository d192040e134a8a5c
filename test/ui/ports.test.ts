/** The card of forwarded ports. Needs no browser. */
import { expect, test } from 'vitest';
import type { PortStatus } from '../../src/api/ports.ts';
import { portsCard } from '../../src/ui/page/views/ports.ts';
import { portViews } from '../../src/ui/port-view.ts';

function host(name: string, state: PortStatus['state'], reason = '') {
  const port: PortStatus = {
    port: '80/tcp',
    state,
    reason,
    fix: '',
    targets: [{ name: 'nas', state: 'ready', active: true }],
  };
  return { name, status: { ports: [port] } };
}

test('entries with the same verdict share a row, and a failing one has its reason', () => {
  const views = portViews([
    host('a', 'served'),
    host('b', 'served'),
    host('c', 'unserved', 'Host nas is unreachable.'),
    host('nas', 'target'),
  ]);
  expect(views.map(({ entries, tone }) => `${entries} ${tone}`)).toEqual(['a,b good', 'c bad']);
  expect(JSON.stringify(portsCard(views))).toMatch(/served by nas.*not served.*Host nas is unreachable/);
});

test('a port whose entry is not responding is unknown', () => {
  expect(portViews([{ name: 'vps', status: null }, host('nas', 'target')])).toMatchObject([
    { text: 'unknown' },
  ]);
});
