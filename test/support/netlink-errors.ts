/** Tells the errors with which netlink decoders reject a message from those of a programming mistake. */

/** The messages of the package `netlink`, which throws plain errors. */
const WRONG_LENGTH =
  /^(Not enough data|Invalid (attribute|header|ERROR message) length|Unexpected length|Not null terminated)/;

/**
 * Whether this is an error about a wrong length. A request fails with EBADMSG after it, and the monitor reads the kernel's
 * state again.
 */
export function isLengthError(error: unknown): boolean {
  return error instanceof RangeError || (error instanceof Error && WRONG_LENGTH.test(error.message));
}
