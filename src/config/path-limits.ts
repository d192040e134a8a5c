/** The limits of paths that users give. Pure. */

/** The longest path. PATH_MAX is 4096, and a directory needs room for the names of tsflannel's files. */
const PATH_BYTES_MAX = 4_000;
/**
 * The longest name within a path. NAME_MAX is 255, and the name of a temporary file is 14 bytes longer than
 * that of its target.
 */
const NAME_BYTES_MAX = 241;
/**
 * The longest run directory. The path of a Unix socket has at most 107 bytes, of which `/agent.sock` takes
 * 11.
 */
export const RUN_DIR_BYTES_MAX = 96;

/** Describes the paths that `isUsablePath` accepts, for error messages. */
export const USABLE_PATH: string = `path of up to ${PATH_BYTES_MAX} bytes, with names of up to ${NAME_BYTES_MAX} bytes and no control characters`;

/**
 * Whether files can be created at or below a path. Control characters are rejected too, because a line break
 * would corrupt a systemd unit that names the path.
 */
export function isUsablePath(path: string): boolean {
  return (
    Buffer.byteLength(path) <= PATH_BYTES_MAX &&
    path.split('/').every((name) => Buffer.byteLength(name) <= NAME_BYTES_MAX) &&
    !/\p{Cc}/u.test(path)
  );
}
