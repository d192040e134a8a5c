/** The least privileged user, for tests that run as root. */
export const NOBODY = 65534;

/** The words that run a command as that user, without a home directory and without sbin on the PATH. */
export const AS_NOBODY: readonly string[] = [
  ...['setpriv', `--reuid=${NOBODY}`, `--regid=${NOBODY}`, '--clear-groups'],
  ...['env', 'HOME=/nonexistent', 'PATH=/usr/local/bin:/usr/bin:/bin'],
];
