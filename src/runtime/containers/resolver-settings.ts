/** Reads the resolver settings that Docker passes on to containers: those of the host, unless daemon.json overrides them. */

import { readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { DOCKER_TERMS } from '../../api/problems/runtime-terms.ts';
import { type Ip, isLoopback, parseIp } from '../../lib/net/ip.ts';
import { optionValues } from '../startup/daemon-arguments.ts';
import { daemonJsonPath } from '../startup/snap.ts';

export interface ResolverSettings {
  /** The resolvers in /etc/resolv.conf. */
  readonly resolvers: readonly Ip[];
  readonly searchDomains: readonly string[];
  /** The option `ndots` and the file that sets it; null if none does. */
  readonly ndots: { readonly option: string; readonly file: string } | null;
}

const RESOLV_CONF = '/etc/resolv.conf';
/** The file with the real resolvers under systemd-resolved, where /etc/resolv.conf has only a loopback address. */
const RESOLVED_CONF = '/run/systemd/resolve/resolv.conf';
const RESOLVED_STUB = '127.0.0.53';
const FILE_BYTES_MAX: number = 64 << 10;
const RESOLVERS_MAX = 16;
const SEARCH_DOMAINS_MAX = 16;
/** Matches a search domain that leaves room for one more label. */
const SEARCH_DOMAIN: RegExp = /^(?=.{1,189}$)([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}$/;

export function readResolverSettings(root: string): ResolverSettings {
  const daemonJson = daemonJsonPath(root);
  return parseResolverSettings(readText(join(root, RESOLV_CONF)), readText(daemonJson), daemonJson);
}

/** The DNS servers of the host and of its containers, which are often reached by the default route only. */
export function readAllResolvers(root: string, daemonArguments: readonly string[] = []): readonly Ip[] {
  const daemonJson = optionValues(daemonArguments, '--config-file').at(-1) ?? daemonJsonPath(root);
  const ofDocker = [
    ...stringsOf(readText(daemonJson), 'dns'),
    ...optionValues(daemonArguments, '--dns').flatMap((value) => value.split(',')),
  ];
  return [
    ...[RESOLV_CONF, RESOLVED_CONF].flatMap(
      (path) => parseResolverSettings(readText(join(root, path)), '').resolvers,
    ),
    ...ofDocker.flatMap((text) => parseIp(text.trim()) ?? []).slice(0, RESOLVERS_MAX),
  ];
}

/** The DNS servers that daemon.json gives to containers without `--dns`. */
export function readDaemonResolvers(root: string): readonly Ip[] {
  const servers = stringsOf(readText(daemonJsonPath(root)), 'dns');
  return servers.flatMap((text) => parseIp(text.trim()) ?? []).slice(0, RESOLVERS_MAX);
}

/** The DNS servers of a container on docker0 without `--dns`; none where Docker falls back to public ones. */
export function readBridgeResolvers(root: string): readonly Ip[] {
  const ofDaemon = readDaemonResolvers(root);
  if (ofDaemon.length > 0) return ofDaemon;
  const resolversIn = (path: string): readonly Ip[] =>
    parseResolverSettings(readText(join(root, path)), '').resolvers;
  const ofHost = resolversIn(RESOLV_CONF);
  const usesResolved = ofHost.length === 1 && ofHost[0] === RESOLVED_STUB;
  return (usesResolved ? resolversIn(RESOLVED_CONF) : ofHost).filter((ip) => !isLoopback(ip));
}

/** Parses the texts of resolv.conf and daemon.json, each of which may be empty or damaged. Pure. */
export function parseResolverSettings(
  resolvConf: string,
  daemonJson: string,
  path: string = DOCKER_TERMS.configFile,
): ResolverSettings {
  const lines = resolvConf.split('\n').map((line) =>
    line
      .replace(/[#;].*/, '')
      .trim()
      .split(/\s+/),
  );
  const valuesOf = (...keywords: readonly string[]): readonly (readonly string[])[] =>
    lines.filter(([keyword = '']) => keywords.includes(keyword)).map((words) => words.slice(1));
  const dockerOptions = stringsOf(daemonJson, 'dns-opts');
  const dockerSearch = stringsOf(daemonJson, 'dns-search');
  const option = findNdots(dockerOptions.length > 0 ? dockerOptions : valuesOf('options').flat());
  return {
    resolvers: valuesOf('nameserver')
      .flatMap(([address = '']) => parseIp(address.replace(/%.*/, '')) ?? [])
      .slice(0, RESOLVERS_MAX),
    searchDomains: usableSearchDomains(
      dockerSearch.length > 0 ? dockerSearch : (valuesOf('search', 'domain').at(-1) ?? []),
    ),
    ndots: option === undefined ? null : { option, file: dockerOptions.length > 0 ? path : RESOLV_CONF },
  };
}

export function usableSearchDomains(domains: readonly string[]): readonly string[] {
  return domains
    .map((domain) => domain.toLowerCase().replace(/\.$/, ''))
    .filter((domain) => SEARCH_DOMAIN.test(domain))
    .slice(0, SEARCH_DOMAINS_MAX);
}

export function findNdots(options: readonly string[]): string | undefined {
  return options.findLast((option) => /^ndots:\d{1,9}$/.test(option));
}

function stringsOf(json: string, key: string): readonly string[] {
  if (json === '') return [];
  try {
    const value: unknown = JSON.parse(json)?.[key];
    return Array.isArray(value) ? value.filter((each) => typeof each === 'string') : [];
  } catch {
    return [];
  }
}

/** The text of a small regular file; empty for anything else. */
function readText(path: string): string {
  try {
    const found = statSync(path, { throwIfNoEntry: false });
    return found?.isFile() && found.size <= FILE_BYTES_MAX ? readFileSync(path, 'utf8') : '';
  } catch {
    return '';
  }
}
