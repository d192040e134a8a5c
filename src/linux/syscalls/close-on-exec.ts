/**
 * Keeps this process's descriptors from the programs that it starts. LevelDB opens its files without O_CLOEXEC, so nft and
 * iptables would inherit them, and SELinux logs a denial for each one at every run.
 */
import koffi from 'koffi';

/**
 * The number of the system call close_range, the same on x64 and arm64. musl and glibc before 2.34 have no
 * function for it.
 */
const SYS_CLOSE_RANGE = 436;
const CLOSE_RANGE_CLOEXEC = 4;
const FIRST_FD = 3;
const LAST_FD = 0xffff_ffff;

const syscall = koffi
  .load(null)
  .func('long syscall(long number, uint32_t first, uint32_t last, uint32_t flags)');

/** Marks all descriptors after stderr as close-on-exec. Does nothing on Linux 5.10, which lacks the flag. */
export function closeAllOnExec(): void {
  syscall(SYS_CLOSE_RANGE, FIRST_FD, LAST_FD, CLOSE_RANGE_CLOEXEC);
}
