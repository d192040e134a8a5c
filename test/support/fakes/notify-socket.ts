/** Stands in for the socket on which systemd receives notifications, until the test ends. */
import { closeSync } from 'node:fs';
import { expect, onTestFinished } from 'vitest';
import * as libc from '../../../src/linux/syscalls/libc.ts';
import { SOCK_DGRAM } from '../../../src/linux/syscalls/socket.ts';
import { AF_UNIX, unixAddress } from '../../../src/linux/systemd/sd-notify.ts';

const MSG_DONTWAIT = 0x40;

/** `received` returns the messages since its last call, each on one line. */
export function notifySocket(): { name: string; received: () => readonly string[] } {
  const name = `@notify-${crypto.randomUUID()}`;
  const fd = libc.socket(AF_UNIX, SOCK_DGRAM, 0);
  onTestFinished(() => closeSync(fd));
  const address = unixAddress(name);
  expect(libc.bind(fd, address, address.length)).toBe(0);
  const received = (): readonly string[] => {
    const data = Buffer.alloc(256);
    const length = libc.recvfrom(fd, data, data.length, MSG_DONTWAIT, Buffer.alloc(0), [0]);
    return length < 0 ? [] : [data.toString('latin1', 0, length).replaceAll('\n', ' '), ...received()];
  };
  return { name, received };
}
