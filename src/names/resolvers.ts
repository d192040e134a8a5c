/**
 * Finds the resolvers that containers of this host ask by default. Docker gives them the host's resolvers without those
 * on loopback. In place of those it takes the upstream resolvers of systemd-resolved, and Google's if no resolver is
 * left. Resolvers on loopback count here as well, because programs of the host ask them, and so does Docker for
 * user-defined networks.
 */
import { readFileSync, statSync } from 'node:fs';
import type { EngineState } from '../docker/engine.ts';
import { NETWORK_NAME } from '../docker/names.ts';
import { type Ip, parseIp, toIp } from '../net/ip.ts';

/** The files that list the host's resolvers. The second one is written by systemd-resolved. */
const FILES = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'] as const;
const DAEMON_JSON = '/etc/docker/daemon.json';
const FILE_BYTES_MAX: number = 64 << 10;
const RESOLVERS_MAX = 16;
const DEFAULTS: readonly Ip[] = ['8.8.8.8', '8.8.4.4', '2001:4860:4860::8888', '2001:4860:4860::8844'].map(
  toIp,
);

export function readResolvers(): readonly Ip[] {
  return resolversOf(FILES.map(readText).join('\n'), readText(DAEMON_JSON));
}

/** The resolvers from resolv.conf and Docker's daemon.json, each of which may be empty or damaged. */
export function resolversOf(resolvConf: string, daemonJson: string): readonly Ip[] {
  const named = [...resolvConf.matchAll(/^[ \t]*nameserver[ \t]+([0-9a-f.:]+)/gim)].flatMap(
    ([, address = '']) => parseIp(address) ?? [],
  );
  const [, list = ''] = /"dns"\s*:\s*\[([^\]]*)\]/.exec(daemonJson) ?? [];
  const ofDocker = [...list.matchAll(/"([0-9a-f.:]+)"/gi)].flatMap(
    ([, address = '']) => parseIp(address) ?? [],
  );
  const known = [...named, ...ofDocker];
  return [...new Set(known.every(isLoopback) ? [...known, ...DEFAULTS] : known)].slice(0, RESOLVERS_MAX);
}

/**
 * Whether Docker sends the DNS queries of our containers from the host's own address. Docker's embedded DNS server does
 * so from version 28 on. That server is used on the network `tsflannel`, but not on docker0.
 */
export function asksAsHost(engine: EngineState | null): boolean {
  if (engine === null || Number.parseInt(engine.version, 10) < 28) return false;
  return engine.networks.some(({ name }) => name === NETWORK_NAME);
}

function isLoopback(ip: Ip): boolean {
  return ip.startsWith('127.') || ip === '::1';
}

/**
 * The text of a small regular file; empty for anything else. It is read synchronously, because this happens every two seconds,
 * and each step through Node's thread pool would wake two threads.
 */
function readText(path: string): string {
  try {
    const found = statSync(path, { throwIfNoEntry: false });
    return found?.isFile() && found.size <= FILE_BYTES_MAX ? readFileSync(path, 'utf8') : '';
  } catch {
    return '';
  }
}
