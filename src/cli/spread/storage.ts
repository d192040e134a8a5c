/** Finds where services keep their data, and what a placement would split, duplicate or leave behind. Pure. */
import { resolve } from 'node:path';
import type { Container } from '../../api/applications.ts';
import { VOLUME_LABEL } from '../../config/domain.ts';
import { shortList } from '../../lib/errors.ts';
import { groupBy } from '../../lib/group-by.ts';
import { parseLabels } from '../../services/catalog/local/labels.ts';
import {
  type Conflict,
  enabledServices,
  isBeside,
  localServices,
  type PlacedService,
  type Placement,
  withHosts,
} from './placement.ts';
import type { Service } from './project.ts';

/** A service's use of a named volume or of a path on its host. */
export interface Mount {
  readonly service: PlacedService;
  /** A `network-volume` is on a file server, so all hosts see the same content. */
  readonly kind: 'volume' | 'network-volume' | 'path';
  /** The volume's name in Docker, or the absolute path. */
  readonly source: string;
  readonly isWritable: boolean;
}

/**
 * What a source holds on this host. `empty` includes a missing source, and `data` an unreadable source. A
 * `text-file` counts as configuration, which Compose files often mount without `:ro`. `special` is a socket or
 * device.
 */
export type Content = 'empty' | 'data' | 'text-file' | 'special';

export interface Storage {
  /** By the mounts' sources. */
  readonly contents: ReadonlyMap<string, Content>;
  /** The paths that images declare as volumes, by service. */
  readonly imageVolumes: ReadonlyMap<string, readonly string[]>;
}

export const RUNTIME_SOCKET: RegExp = /\/(docker|podman|containerd)\.sock$/;
/** Paths that describe the host itself. Applications do keep data below /etc, /run and /var/log. */
const SYSTEM_PATHS: readonly RegExp[] = [
  /^\/(etc|usr|lib|lib64|run|var\/run|var\/log|var\/lib\/docker(\/containers)?)?$/,
  /^\/(proc|sys|dev(?!\/shm)|(usr\/)?lib\/modules|(var\/)?run\/(dbus|udev)|usr\/share\/zoneinfo)(\/|$)/,
  /^\/etc\/(localtime|timezone|machine-id|ssl\/certs)$/,
  RUNTIME_SOCKET,
];
const NETWORK_FILE_SYSTEM: RegExp = /^(nfs4?|cifs|smb3|ceph|glusterfs)$/;
const PER_HOST = `the label ${VOLUME_LABEL}=per-host`;
export const MOVING_GUIDE = 'docs/guides/moving.md';

/** The mounts of all services, without system paths and anonymous volumes. */
export function mountsOf(placement: Placement): readonly Mount[] {
  return placement.services.flatMap((service) =>
    service.volumes.flatMap((entry) => {
      const origin = originOf(placement, entry);
      if (origin === null || SYSTEM_PATHS.some((pattern) => pattern.test(origin.source))) return [];
      return { service, ...origin, isWritable: entry.read_only !== true };
    }),
  );
}

function originOf(
  { volumes }: Placement,
  { type, source }: Service['volumes'][number],
): Pick<Mount, 'kind' | 'source'> | null {
  if (type === 'bind' && source !== undefined) return { kind: 'path', source: resolve(source) };
  const volume = volumes.find(({ key }) => key === source);
  if (type !== 'volume' || volume === undefined) return null;
  const { type: fileSystem = '', o: options = '', device } = volume.driver_opts ?? {};
  if (device !== undefined && /\br?bind\b/.test(options)) return { kind: 'path', source: resolve(device) };
  return { kind: NETWORK_FILE_SYSTEM.test(fileSystem) ? 'network-volume' : 'volume', source: volume.name };
}

function isPerHost({ labels = {} }: Service): boolean {
  return parseLabels(labels).hasVolumesPerHost;
}

function mayHoldData({ source }: Mount, { contents }: Storage): boolean {
  const content = contents.get(source);
  return content !== 'text-file' && content !== 'special';
}

function overlap({ source: first }: Mount, { source: second }: Mount): boolean {
  return first === second || first.startsWith(`${second}/`) || second.startsWith(`${first}/`);
}

function sourceText({ kind, source }: Mount): string {
  return kind === 'path' ? source : `the volume ${source}`;
}

/** A sentence for each source among `mounts` that a service writes, and a service on another host uses. */
function splitSources(mounts: readonly Mount[]): readonly string[] {
  const written = mounts.filter(
    ({ kind, isWritable, service }) => kind !== 'network-volume' && isWritable && !isPerHost(service),
  );
  return [...groupBy(written, ({ source }) => source).values()].flatMap(([mount]) => {
    const writer = mount.service;
    const users = [...new Set(mounts.filter((other) => overlap(mount, other)).map(({ service }) => service))];
    if (users.every((user) => isBeside(user, writer) && isBeside(writer, user))) return [];
    return `Services on different hosts share ${sourceText(mount)}: ${shortList(users.map(withHosts), 20)}.`;
  });
}

/** Where a service writes data, as text; undefined if it has no data, or each host is meant to have its own. */
function dataOf(service: PlacedService, mounts: readonly Mount[], storage: Storage): string | undefined {
  if (isPerHost(service)) return undefined;
  const written = mounts.find((mount) => mount.service === service && mount.isWritable);
  if (written !== undefined) return sourceText(written);
  const declared = storage.imageVolumes.get(service.key) ?? [];
  const anonymous =
    service.volumes.find(({ type, source }) => type === 'volume' && source === undefined)?.target ??
    declared.find((path) => !service.volumes.some(({ target }) => target === path));
  return anonymous && `an anonymous volume at ${anonymous}`;
}

/** The containers of a service on other hosts on which it is not placed. */
export function strayContainers(
  { thisHost }: Placement,
  { key, hosts }: PlacedService,
  containers: readonly Container[],
): readonly Container[] {
  return containers.filter(
    ({ service, node }) => service === key && node.name !== thisHost && !hosts.includes(node.name),
  );
}

/**
 * `containers` are the project's on all hosts. Every host checks every service: a learner cannot see the
 * containers on a project's own networks, so it relies on the voters not to create the named networks.
 */
export function storageConflicts(
  placement: Placement,
  storage: Storage,
  containers: readonly Container[],
): readonly Conflict[] {
  const mounts = mountsOf(placement).filter(
    (mount) => mount.service.isEnabled && mayHoldData(mount, storage),
  );
  const conflicts = splitSources(mounts).map((text) => ({
    text,
    fix: `Place services that share data on one host. If each host may have its own copy, give the writers ${PER_HOST}.`,
  }));
  for (const service of enabledServices(placement)) {
    const data = dataOf(service, mounts, storage);
    if (data === undefined) continue;
    if (service.hosts.length > 1)
      conflicts.push({
        text: `Service ${withHosts(service)} is on several hosts, but keeps data in ${data}.`,
        fix: `Place ${service.key} on one host. If each host should have its own data, give it ${PER_HOST}.`,
      });
    for (const { node, stale } of strayContainers(placement, service, containers)) {
      const ifGone = stale ? ` If ${node.name} will not return, run "tsflannel member rm ${node.name}".` : '';
      conflicts.push({
        text: `Service ${withHosts(service)} still has a container on ${node.name}, with data in ${data}.`,
        fix: `Place ${service.key} on ${node.name}, or move its data and remove that container (${MOVING_GUIDE}).${ifGone}`,
      });
    }
  }
  return conflicts;
}

/** A sentence for each source with data here whose service goes elsewhere, unless it is among `goneBefore`. */
export function dataLeftBehind(
  placement: Placement,
  { contents }: Storage,
  goneBefore: readonly string[],
): readonly string[] {
  return mountsOf(placement)
    .filter(({ service }) => !service.isLocal && !goneBefore.includes(service.key))
    .filter(({ kind, isWritable }) => kind === 'volume' || (kind === 'path' && isWritable))
    .filter(({ source }) => contents.get(source) === 'data')
    .map((mount) => `Service ${withHosts(mount.service)} leaves data on this host, in ${sourceText(mount)}.`);
}

/** `existing` names the services that already have a container on this host. */
export function storageNotices(
  placement: Placement,
  storage: Storage,
  existing: readonly string[],
): readonly string[] {
  const mounts = mountsOf(placement);
  // What is left after `storageConflicts`: text files, sockets, and the services of other profiles.
  const notices = splitSources(mounts).map((text) => `${text} Each host has its own copy.`);
  for (const service of localServices(placement).filter(({ key }) => !existing.includes(key))) {
    const empty = mounts.filter(
      (mount) => mount.service === service && storage.contents.get(mount.source) === 'empty',
    );
    if (empty.length > 0)
      notices.push(`Service ${service.key} starts with nothing in ${empty.map(sourceText).join(', ')}.`);
  }
  return notices;
}
