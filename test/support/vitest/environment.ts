/**
 * The environment of all tests, whoever starts them. As Vitest's global setup, this replaces the caller's variables, home
 * directory and umask before the first worker starts. A test sets any other variable that it needs.
 */
import { accessSync, constants, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

type Variables = Readonly<Record<string, string | undefined>>;

/** The variables that choose what the tests do. */
export const TEST_SETTING = /^TSFLANNEL_(TEST_\w+|SOAK_MINUTES|RECORD_RELEASE)$/;

/** The caller's variables that tests keep. */
const KEPT: readonly RegExp[] = [
  TEST_SETTING,
  /^UPDATE_GOLDEN$/,
  /^(LD_LIBRARY_PATH|TMPDIR)$/,
  // For Vitest and its reporters.
  /^(CI|GITHUB_\w+|NODE_ENV|TEST|VITEST\w*)$/,
  // For downloads.
  /^(NODE_EXTRA_CA_CERTS|SSL_CERT_(FILE|DIR)|CURL_CA_BUNDLE|APT_CONFIG)$/,
  /^npm_config_/i,
];

export function setup(): () => void {
  const caller = { ...process.env };
  const home = mkdtempSync(join(tmpdir(), 'tsflannel-home-'));
  const kept = Object.entries(caller).filter(([name]) => KEPT.some((pattern) => pattern.test(name)));
  replaceVariables({
    ...npmDefaults(caller),
    ...Object.fromEntries(kept),
    ...(!isWritable(caller['HOME']) && { npm_config_cache: join(home, '.npm') }),
    // As in deploy/prepare/prepare.sh, so that the command that repeats a file finds the same tools.
    PATH: `/var/cache/tsflannel-busybox:${caller['PATH']}:/usr/local/sbin:/usr/sbin:/sbin`,
    HOME: home,
    LANG: 'C.UTF-8',
    TZ: 'UTC',
  });
  const umask = process.umask(0o022);
  return () => {
    process.umask(umask);
    replaceVariables(caller);
    rmSync(home, { recursive: true });
  };
}

/** The caller's proxy variables, for a project whose tests download with other programs than npm. */
export function proxySettings(): Record<string, string> {
  const names = Object.keys(process.env).filter((name) => /^(https?|all|no)_proxy$/i.test(name));
  return Object.fromEntries(names.map((name) => [name, process.env[name] ?? '']));
}

/** Gives npm the caller's proxy, configuration and cache, under names that no other program reads. */
function npmDefaults(caller: Variables): Variables {
  const { HOME } = caller;
  return {
    npm_config_proxy: caller['http_proxy'] ?? caller['HTTP_PROXY'],
    npm_config_https_proxy: caller['https_proxy'] ?? caller['HTTPS_PROXY'],
    npm_config_noproxy: caller['no_proxy'] ?? caller['NO_PROXY'],
    npm_config_userconfig: HOME && join(HOME, '.npmrc'),
    npm_config_cache: HOME && join(HOME, '.npm'),
  };
}

function replaceVariables(variables: Variables): void {
  for (const name of Object.keys(process.env)) delete process.env[name];
  for (const [name, value] of Object.entries(variables)) if (value !== undefined) process.env[name] = value;
}

function isWritable(directory = ''): boolean {
  try {
    accessSync(directory, constants.W_OK);
    return true;
  } catch {
    return false;
  }
}
