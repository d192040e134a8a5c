import { closeSync, existsSync, openSync } from 'node:fs';
import { describe, expect, onTestFinished, test } from 'vitest';
import { DescriptorStore } from '../../../src/linux/descriptor-store.ts';
import * as libc from '../../../src/linux/syscalls/libc.ts';

const [AF_UNIX, SOCK_DGRAM] = [1, 2];
let systemds = 0;

/** A store that has inherited `fd` as `old`, and a function that returns what systemd has received since its last call. */
function inherit(fd: number, changes: NodeJS.ProcessEnv = {}) {
  const name = `store-${process.pid}-${systemds++}`;
  const systemd = newSocket();
  onTestFinished(() => closeSync(systemd));
  const address = Buffer.from(`\x01\0\0${name}`);
  expect(libc.bind(systemd, address, address.length)).toBe(0);
  const received = (): readonly string[] => {
    const data = Buffer.alloc(256);
    const length = libc.recvfrom(systemd, data, data.length, 0x40, Buffer.alloc(0), [0]);
    return length < 0 ? [] : [data.toString('latin1', 0, length).replaceAll('\n', ' '), ...received()];
  };
  const env = {
    FDSTORE: '8',
    NOTIFY_SOCKET: `@${name}`,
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
