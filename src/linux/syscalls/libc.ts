/**
 * System calls that Node does not offer, called through koffi. They are looked up in the running program, so glibc and
 * musl both work. Sockets are non-blocking, so no call waits; each takes about a microsecond.
 */
import koffi from 'koffi';

const libc = koffi.load(null);

export const socket: (domain: number, type: number, protocol: number) => number = libc.func(
  'int socket(int domain, int type, int protocol)',
);
export const bind: (fd: number, address: Uint8Array, length: number) => number = libc.func(
  'int bind(int fd, const uint8_t *address, uint32_t length)',
);
export const connect: (fd: number, address: Uint8Array, length: number) => number = libc.func(
  'int connect(int fd, const uint8_t *address, uint32_t length)',
);
export const getsockname: (fd: number, address: Uint8Array, length: [number]) => number = libc.func(
  'int getsockname(int fd, _Out_ uint8_t *address, _Inout_ uint32_t *length)',
);
export const setsockopt: (
  fd: number,
  level: number,
  option: number,
  value: Uint8Array,
  length: number,
) => number = libc.func(
  'int setsockopt(int fd, int level, int option, const uint8_t *value, uint32_t length)',
);
/** Reads a socket option. `value` and `length` are read and overwritten by the kernel. */
export const getsockopt: (
  fd: number,
  level: number,
  option: number,
  value: Uint8Array,
  length: [number],
) => number = libc.func(
  'int getsockopt(int fd, int level, int option, _Inout_ uint8_t *value, _Inout_ uint32_t *length)',
);
/** Attaches a classic BPF program, which has eight bytes for each instruction, by setsockopt. */
export function attachFilter(fd: number, level: number, option: number, program: Uint8Array): number {
  return setFilter(fd, level, option, { length: program.length / 8, program }, koffi.sizeof(filterType));
}
const filterType = koffi.struct('FilterProgram', { length: 'uint16_t', program: 'const uint8_t *' });
const setFilter: (
  fd: number,
  level: number,
  option: number,
  filter: { readonly length: number; readonly program: Uint8Array },
  length: number,
) => number = libc.func(
  'int setsockopt(int fd, int level, int option, const FilterProgram *filter, uint32_t length)',
);
export const send: (fd: number, data: Uint8Array, length: number, flags: number) => number = libc.func(
  'long send(int fd, const uint8_t *data, size_t length, int flags)',
);
export const sendto: (
  fd: number,
  data: Uint8Array,
  length: number,
  flags: number,
  address: Uint8Array,
  addressLength: number,
) => number = libc.func(
  'long sendto(int fd, const uint8_t *data, size_t length, int flags, const uint8_t *address, uint32_t addressLength)',
);
/** Sends a datagram with control messages. */
export function sendmsg(fd: number, data: Buffer, flags: number, to: Buffer, control: Buffer): number {
  const lengths = { toBytes: to.length, parts: 1, controlBytes: control.length };
  return sendMessage(fd, { to, part: { data, bytes: data.length }, control, ...lengths, flags: 0 }, flags);
}
const messageType = koffi.struct({
  to: 'const uint8_t *',
  toBytes: 'uint32_t',
  part: koffi.pointer(koffi.struct({ data: 'const uint8_t *', bytes: 'size_t' })),
  parts: 'size_t',
  control: 'const uint8_t *',
  controlBytes: 'size_t',
  flags: 'int',
});
const sendMessage = libc.func('sendmsg', 'long', ['int', koffi.pointer(messageType), 'int']);
export const recvfrom: (
  fd: number,
  data: Uint8Array,
  length: number,
  flags: number,
  address: Uint8Array,
  addressLength: [number] | Uint32Array,
) => number = libc.func(
  'long recvfrom(int fd, _Out_ uint8_t *data, size_t length, int flags, _Out_ uint8_t *address, _Inout_ uint32_t *addressLength)',
);
/** An ioctl for an interface. The kernel reads and overwrites `data`. */
export function interfaceIoctl(fd: number, request: number, name: Uint8Array, data: Uint8Array): number {
  return ioctl(fd, request, { name, data, rest: IFREQ_REST });
}
const IFREQ_REST = new Uint8Array(16);
const ifreqType = koffi.struct('InterfaceRequest', {
  name: koffi.array('uint8_t', 16),
  data: 'uint8_t *',
  rest: koffi.array('uint8_t', 16),
});
const ioctl: (
  fd: number,
  request: number,
  ifreq: { readonly name: Uint8Array; readonly data: Uint8Array; readonly rest: Uint8Array },
) => number = libc.func('ioctl', 'int', ['int', 'unsigned long', koffi.pointer(ifreqType)]);
/** The index of a network interface; 0 if there is none of this name. */
export const interfaceIndex: (name: string) => number = libc.func(
  'uint32_t if_nametoindex(const char *name)',
);
/** Creates a pipe, and stores its read end and its write end in `fds`. */
export const pipe2: (fds: Int32Array, flags: number) => number = libc.func('int pipe2(void *fds, int flags)');
export const flock: (fd: number, operation: number) => number = libc.func('int flock(int fd, int operation)');
export const flistxattr: (fd: number, names: Uint8Array, length: number) => number = libc.func(
  'long flistxattr(int fd, _Out_ uint8_t *names, size_t length)',
);
export const fgetxattr: (fd: number, name: string, value: Uint8Array, length: number) => number = libc.func(
  'long fgetxattr(int fd, const char *name, _Out_ uint8_t *value, size_t length)',
);
export const fsetxattr: (
  fd: number,
  name: string,
  value: Uint8Array,
  length: number,
  flags: number,
) => number = libc.func(
  'int fsetxattr(int fd, const char *name, const uint8_t *value, size_t length, int flags)',
);
export const fremovexattr: (fd: number, name: string) => number = libc.func(
  'int fremovexattr(int fd, const char *name)',
);
export const close: (fd: number) => number = libc.func('int close(int fd)');

export interface Malloc {
  readonly mallopt: (parameter: number, value: number) => number;
  readonly trim: (keptBytes: number) => number;
}

/** The controls of glibc's allocator; null if the C library lacks them. */
export function glibcMalloc(): Malloc | null {
  try {
    return {
      mallopt: libc.func('int mallopt(int parameter, int value)'),
      trim: libc.func('int malloc_trim(size_t pad)'),
    };
  } catch {
    return null;
  }
}

/** The errno of the last system call that was made through this file. */
export function errno(): number {
  return koffi.errno();
}
