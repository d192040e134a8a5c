import { constants } from 'node:os';
import { afterEach, expect, test, vi } from 'vitest';
import { errnoError } from '../../../src/linux/netlink/errors.ts';
import { NetlinkHandle } from '../../../src/linux/netlink/handle.ts';
import { removeAllFilters } from '../../../src/linux/tc-filters.ts';

function failDumps(errno: number): void {
  vi.spyOn(NetlinkHandle.prototype, 'list').mockImplementation(({ op }) =>
    Promise.reject(errnoError(errno, op)),
  );
}

afterEach(() => {
  vi.restoreAllMocks();
});

test('removing all tc filters succeeds on a kernel without traffic control, so that "down" can finish', async () => {
  failDumps(constants.errno.EOPNOTSUPP);
  await expect(removeAllFilters()).resolves.toBeUndefined();
});

test('removing all tc filters fails if the qdiscs cannot be listed for another reason', async () => {
  failDumps(constants.errno.ENOBUFS);
  await expect(removeAllFilters()).rejects.toMatchObject({ code: 'ENOBUFS' });
});
