import { expect, test } from 'vitest';
import type { Interfaces } from '../../../../src/lib/net/bridges.ts';
import {
  type EngineContainer,
  parseContainer,
  parseInspection,
} from '../../../../src/runtime/containers/containers.ts';
import {
  detachedProblems,
  suspectAttachments,
  withoutWorkingPort,
} from '../../../../src/runtime/containers/detached-containers.ts';

type Link = Interfaces['links'][number];

const NETWORKS = [{ id: 'n1', name: 'bridge', device: 'docker0' }];
const DOCKER0: Link = { name: 'docker0', kind: 'bridge', index: 1, up: true, master: null };
const WEB_PID = 10;
const DB_PID = 11;

function container(name: string, Pid: number, Status = 'running', NetworkMode = 'bridge'): EngineContainer {
  const listed = parseContainer({
    Id: name,
    Names: [`/${name}`],
    State: Status,
    HostConfig: { NetworkMode },
  });
  const Networks = NetworkMode === 'bridge' ? { bridge: { IPAddress: `10.5.1.${Pid}` } } : {};
  return parseInspection(listed, { State: { Status, Pid }, NetworkSettings: { Networks } });
}

/** A veth has the pid of its container as its index. */
function veth(index: number, changes: Partial<Link> = {}): Link {
  return { name: `veth${index}`, kind: 'veth', index, up: true, master: 1, ...changes };
}

const CONTAINERS = [container('web', WEB_PID), container('db', DB_PID), container('old', 12, 'exited')];

function detachedWith(veths: readonly Link[]) {
  const links = [DOCKER0, ...veths];
  const ports = veths
    .filter(({ master }) => master !== null)
    .map(({ name, index = 0 }) => ({ name, index, pid: index, bridge: 'docker0', isHairpin: false }));
  return withoutWorkingPort(suspectAttachments(CONTAINERS, NETWORKS, links), ports, links);
}

test('a bridge with a port for each running container needs no query to the kernel', () => {
  expect(suspectAttachments(CONTAINERS, NETWORKS, [DOCKER0, veth(WEB_PID), veth(DB_PID)])).toEqual([]);
});

test.each([
  ['has left the bridge', [veth(DB_PID, { master: null })]],
  ['is down', [veth(DB_PID, { up: false })]],
  ['is gone', []],
  ['has left a bridge that has the port of a build instead', [veth(DB_PID, { master: null }), veth(99)]],
])('a container is detached if its veth %s', (_, veths) => {
  expect(detachedWith([veth(WEB_PID), ...veths]).map(({ name }) => name)).toEqual(['db']);
});

test("another program's loose veth detaches no container", () => {
  expect(detachedWith([veth(WEB_PID), veth(DB_PID), veth(99, { master: null })])).toEqual([]);
});

test('the advice restarts a container before those that share its network namespace', () => {
  const all = [container('backup', 20, 'running', 'container:db'), ...CONTAINERS];
  const [problem] = detachedProblems(detachedWith([veth(WEB_PID)]), all);
  expect(problem?.fix).toContain('docker restart db backup');
});

test('the containers of a deleted bridge are detached, and need a restart of Docker', () => {
  const loose = [WEB_PID, DB_PID].map((pid) => veth(pid, { master: null }));
  const [problem] = detachedProblems(suspectAttachments(CONTAINERS, NETWORKS, loose), CONTAINERS);
  expect(problem?.fix).toContain('systemctl restart docker');
  expect(suspectAttachments(CONTAINERS, NETWORKS, [])).toEqual([]);
});
