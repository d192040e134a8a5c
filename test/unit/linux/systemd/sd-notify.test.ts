import { join } from 'node:path';
import koffi from 'koffi';
import { describe, expect, test } from 'vitest';
import { notifySystemd } from '../../../../src/linux/systemd/sd-notify.ts';
import { temporaryDirectory } from '../../../support/temporary-directory.ts';

const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const MSG_DONTWAIT = 0x40;

const libc = koffi.load('libc.so.6');
const socket = libc.func('int socket(int, int, int)');
const bind = libc.func('int bind(int, const uint8_t *, uint32_t)');
const recv = libc.func('long recv(int, _Out_ uint8_t *, size_t, int)');
const close = libc.func('int close(int)');

/** Listens as systemd does, on a unix datagram socket with this name. */
function listen(path: Buffer) {
  const fd: number = socket(AF_UNIX, SOCK_DGRAM, 0);
  const address = Buffer.concat([Buffer.from(new Uint16Array([AF_UNIX]).buffer), path]);
  expect(bind(fd, address, address.length)).toBe(0);
  return {
    next(): string {
      const buffer = Buffer.alloc(64);
      const length = Number(recv(fd, buffer, buffer.length, MSG_DONTWAIT));
      return buffer.subarray(0, length).toString();
    },
    [Symbol.dispose]: () => {
      close(fd);
    },
  };
}

describe('sd_notify', () => {
  test('sends to a socket path', () => {
    const path = join(temporaryDirectory(), 'notify');
    using systemd = listen(Buffer.from(`${path}\0`));
    expect(notifySystemd('READY=1', path)).toBe(true);
    expect(systemd.next()).toBe('READY=1');
    notifySystemd('STOPPING=1', path);
    expect(systemd.next()).toBe('STOPPING=1');
  });

  test('sends to an abstract socket', () => {
    const name = `cl-notify-${process.pid}`;
    using systemd = listen(Buffer.from(`\0${name}`));
    expect(notifySystemd('READY=1', `@${name}`)).toBe(true);
    expect(systemd.next()).toBe('READY=1');
  });

  test('does nothing outside systemd', () => {
    expect(notifySystemd('READY=1', undefined)).toBe(false);
    expect(notifySystemd('READY=1', '')).toBe(false);
  });

  test("fails with the socket's name if it does not exist", () => {
    const path = join(temporaryDirectory(), 'gone');
    expect(() => notifySystemd('READY=1', path)).toThrow(`NOTIFY_SOCKET ${path} failed with errno 2`);
    expect(() => notifySystemd('READY=1', `/${'x'.repeat(200)}`)).toThrow('too long');
  });
});
