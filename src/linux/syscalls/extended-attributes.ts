/** Copies the extended attributes of a file, which hold its SELinux label and its ACL. */
import { constants } from 'node:os';
import { getSystemErrorName } from 'node:util';
import { HostError } from '../../lib/errors.ts';
import * as libc from './libc.ts';

/** Linux's limit for a value, and for the list of a file's names. */
const BYTES_MAX: number = 64 << 10;
/** The attributes that vouch for a file's content, and would be wrong for another. */
const SIGNATURES: readonly string[] = ['security.ima', 'security.evm'];
const ACL = 'system.posix_acl_access';

/** Gives the file `to` the attributes of the file `from`. Throws HostError. */
export function copyAttributes(from: number, to: number): void {
  const wanted = attributesOf(from);
  const present = attributesOf(to);
  // A new file inherits the default ACL of its directory.
  if (present.has(ACL) && !wanted.has(ACL)) checked(libc.fremovexattr(to, ACL));
  for (const [name, value] of wanted)
    if (!SIGNATURES.includes(name) && !present.get(name)?.equals(value))
      checked(libc.fsetxattr(to, name, value, value.length, 0));
}

function attributesOf(fd: number): ReadonlyMap<string, Buffer> {
  const buffer = Buffer.alloc(BYTES_MAX);
  const length = libc.flistxattr(fd, buffer, BYTES_MAX);
  if (length < 0 && libc.errno() === constants.errno.ENOTSUP) return new Map();
  const names = buffer.toString('utf8', 0, checked(length)).split('\0').slice(0, -1);
  const read = (name: string): Buffer =>
    Buffer.from(buffer.subarray(0, checked(libc.fgetxattr(fd, name, buffer, BYTES_MAX))));
  return new Map(names.map((name) => [name, read(name)]));
}

function checked(result: number): number {
  if (result >= 0) return result;
  throw new HostError(`its SELinux label or ACL cannot be copied (${getSystemErrorName(-libc.errno())})`);
}
