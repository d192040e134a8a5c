import { closeSync, existsSync, openSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import * as libc from '../../../../src/linux/syscalls/libc.ts';
import { DescriptorStore } from '../../../../src/linux/systemd/descriptor-store.ts';
import { notifySocket } from '../../../support/fakes/notify-socket.ts';

const [AF_UNIX, SOCK_DGRAM] = [1, 2];

/** A store that has inherited `fd` as `old`, and a function that returns what systemd has received since its last call. */
function inherit(fd: number, changes: NodeJS.ProcessEnv = {}) {
  const { name, received } = notifySocket();
  const env = {
    FDSTORE: '8',
    NOTIFY_SOCKET: name,
    LISTEN_PID: `${process.pid}`,
    LISTEN_FDNAMES: 'old',
  };
  return { store: new DescriptorStore({ ...env, ...changes }, fd), received };
}

const newSocket = (): number => libc.socket(AF_UNIX, SOCK_DGRAM, 0);
const isOpen = (fd: number): boolean => existsSync(`/proc/self/fdinfo/${fd}`);
const REMOVED = 'FDSTOREREMOVE=1 FDNAME=old';

describe('the descriptor store', () => {
  test('hands out an inherited descriptor, keeps it while it is used, and replaces it by name', () => {
    const fd = newSocket();
    const { store, received } = inherit(fd);
    expect(store.take('old', () => true)).toBe(fd);
    store.clear('untaken');
    expect([store.has('old'), received()]).toEqual([true, []]);
    store.put('old', fd);
    expect(received()).toEqual([REMOVED, 'FDSTORE=1 FDPOLL=0 FDNAME=old']);
    store.clear('all');
    expect([store.has('old'), received(), isOpen(fd)]).toEqual([false, [REMOVED], true]);
    closeSync(fd);
  });

  test.each<[string, (store: DescriptorStore) => unknown]>([
    ['fails its check', (store) => store.take('old', () => false)],
    ['makes its check throw', (store) => store.take('old', () => JSON.parse('{'))],
    ['nobody takes', (store) => store.clear('untaken') ?? null],
  ])('closes and removes a descriptor that %s', (_, use) => {
    const fd = newSocket();
    const { store, received } = inherit(fd);
    expect([use(store), isOpen(fd), received()]).toEqual([null, false, [REMOVED]]);
  });

  test('neither hands out nor closes a descriptor of a kind that is never stored', () => {
    const fd = openSync('/dev/null', 'r');
    const { store, received } = inherit(fd);
    expect([store.take('old', () => true), isOpen(fd), received()]).toEqual([null, true, [REMOVED]]);
    closeSync(fd);
  });

  test('counts a descriptor that could not be sent as offered, until it is removed', () => {
    const store = new DescriptorStore({ FDSTORE: '8', NOTIFY_SOCKET: '/nonexistent' });
    store.put('new', 0);
    expect(store.offered).toBe(1);
    store.remove('new');
    expect(store.offered).toBe(0);
  });

  test('ignores descriptors that were meant for another process', () => {
    const fd = newSocket();
    expect(inherit(fd, { LISTEN_PID: '0' }).store.take('old', () => true)).toBe(null);
    closeSync(fd);
  });

  test.each([
    ['the unit has no store', { FDSTORE: undefined }],
    ['there is no systemd', { NOTIFY_SOCKET: undefined }],
    ['systemd cannot be reached', { NOTIFY_SOCKET: '/nonexistent' }],
  ])('keeps nothing if %s', (_, changes) => {
    const fd = newSocket();
    const { store, received } = inherit(fd, changes);
    store.put('new', fd);
    expect([store.has('new'), received()]).toEqual([false, []]);
    closeSync(fd);
  });
});
