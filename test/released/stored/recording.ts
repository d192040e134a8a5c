/**
 * The archive in which record-hosts.ts keeps what a release has stored on the hosts of a small cluster. It has a folder for
 * each host, which stands for that host's root directory.
 */
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { brotliCompressSync, brotliDecompressSync } from 'node:zlib';
import { releasePath } from '../../support/releases/releases.ts';

/** Loopback addresses, so that the cluster can start again without privileges. No other test uses them. */
export const ADDRESSES = { a: '127.72.0.11', b: '127.72.0.12', c: '127.72.0.13' } as const;
export const ROUTER = '127.72.0.1';
/** The `--dns-name` of host a. */
export const DNS_NAME = 'a.invalid';
export const PORT = 11_473;
export const BOOT_ID = '00000000-0000-4000-8000-00000000b001';

export type HostName = keyof typeof ADDRESSES;
export const HOST_NAMES: readonly HostName[] = ['a', 'b', 'c'];

/** The hosts have almost the same log, which Brotli stores once and gzip three times. */
const ARCHIVE = 'hosts.tar.br';
const ARCHIVE_BYTES_MAX = 16 << 20;
/** The result of `snapshot save` on host a, after the last change. */
export const SNAPSHOT_FILE = 'cluster.snapshot';
export const REPORTS_FILE = 'reports.json';

export const PACKAGE = '/usr/local/lib/node_modules/tsflannel';
export const DOCKER_COMMAND = '/usr/bin/dockerd -H fd:// --containerd=/run/containerd/containerd.sock';
/** The directory of the Compose project that host a has spread. */
export const PROJECT_DIRECTORY = '/root/shop';

/** What the release itself has said about its data. */
export interface Reports {
  /** The time at which the agents stopped. */
  readonly stoppedAt: string;
  /** A join token that is valid then. */
  readonly token: string;
  /** The JSON documents of read-only commands on host a, by their command lines. */
  readonly documents: Readonly<Record<string, unknown>>;
  /** The document of `snapshot inspect`. */
  readonly snapshot: unknown;
  /** Missing for the releases before 0.7.0. */
  readonly spread?: SpreadReport;
}

/** The document of `spread` on host a. */
export interface SpreadReport {
  readonly override: string;
  readonly services: readonly { readonly name: string; readonly hosts: readonly string[] }[];
}

export function packArchive(directory: string, release: string): void {
  const words = ['--create', '--sort=name', '--owner=0', '--group=0', '--numeric-owner', '.'];
  const tar = execFileSync('tar', words, { cwd: directory, maxBuffer: ARCHIVE_BYTES_MAX });
  writeFileSync(releasePath(release, ARCHIVE), brotliCompressSync(tar));
}

/** The files keep their modes and times, and belong to the caller. */
export function unpackArchive(release: string, directory: string): Reports {
  const input = brotliDecompressSync(readFileSync(releasePath(release, ARCHIVE)));
  const words = ['--extract', '--no-same-owner', '--same-permissions', '--warning=no-timestamp'];
  execFileSync('tar', words, { cwd: directory, input });
  return JSON.parse(readFileSync(`${directory}/${REPORTS_FILE}`, 'utf8'));
}
