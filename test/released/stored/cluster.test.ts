/**
 * The data directories and the snapshot of each release open whole. This build's agents start from them, and report what
 * that release has reported.
 */
import dns from 'node:dns';
import { once } from 'node:events';
import { cpSync, readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test, vi } from 'vitest';
import { BASE_LEVEL } from '../../../src/cluster/state/command.ts';
import { encodeState } from '../../../src/cluster/state/state.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { BOOT_ID as BOOT_ID_SETTING } from '../../../src/linux/proc/sysctl.ts';
import { Announcer } from '../../../src/services/announce/announcer.ts';
import { becomes, passes } from '../../support/eventually.ts';
import { replicaOf } from '../../support/in-process/agents.ts';
import { FakeNetwork } from '../../support/in-process/fake-network.ts';
import { TestHost } from '../../support/in-process/test-host.ts';
import { ALL_RELEASES } from '../../support/releases/releases.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';
import { missing } from '../surface.ts';
import {
  ADDRESSES,
  BOOT_ID,
  DNS_NAME,
  HOST_NAMES,
  PORT,
  type Reports,
  ROUTER,
  SNAPSHOT_FILE,
  unpackArchive,
} from './recording.ts';

const NEW_ADDRESS = '127.72.0.14';
/** The fields of reports that describe running agents, containers and connections. */
const LIVE_FIELDS = [
  ...['lastContactMs', 'matchIndex', 'lastSeen', 'ageSeconds', 'state', 'reason', 'notices', 'confirmed'],
  ...[
    'containers',
    'replicas',
    'permissions',
    'projects',
    'bypasses',
    'nameClashes',
    'connections',
    'entries',
  ],
];
/** Reports convert the stored times to the wall clock. The comparison of the states has the exact ones. */
const TIME = /^\d{4}-\d\d-\d\dT/;
/** The fields of the state that every start changes. */
const ADVANCING_FIELDS = ['index', 'time', 'leaderTime', 'featureLevel', 'results'];
/** The fields of the state that a restore keeps. The other hosts join again. */
const RESTORED_FIELDS = ['clusterId', 'config', 'reservations', 'networks', 'serviceAddresses', 'ports'];

type State = Readonly<Record<string, unknown>>;

interface Recording {
  readonly directory: string;
  readonly reports: Reports;
  /** The state in the release's snapshot, read without this build's decoder. */
  readonly state: State;
  readonly addHost: (name: string, address: string) => TestHost;
}

/** Unpacks a release's archive, sets the clock to its time, and takes its addresses until the test ends. */
async function openRecording(release: string): Promise<Recording> {
  const directory = temporaryDirectory();
  const reports = unpackArchive(release, directory);
  // Another run on this machine may have the addresses. An abstract socket has one owner, and ends with it.
  const lock = createServer();
  await passes('the addresses are free', () => once(lock.listen('\0tsflannel-test-recording'), 'listening'));
  vi.useFakeTimers({ toFake: ['Date'], now: Date.parse(reports.stoppedAt), shouldAdvanceTime: true });
  const { lookup } = dns;
  vi.spyOn(dns, 'lookup').mockImplementation((name, ...rest) =>
    lookup(name === DNS_NAME ? ADDRESSES.a : name, ...rest),
  );
  // These hosts run no containers, so their agents would withdraw the stored ones at once.
  vi.spyOn(Announcer.prototype, 'update').mockImplementation(() => undefined);

  const network = new FakeNetwork();
  const hosts: TestHost[] = [];
  onTestFinished(async () => {
    await Promise.all(hosts.map((host) => host[Symbol.asyncDispose]()));
    vi.useRealTimers();
    vi.restoreAllMocks();
    lock.close();
  });
  const addHost = (name: string, address: string): TestHost => {
    const host = new TestHost({
      name,
      address: toIp(address),
      router: toIp(ROUTER),
      port: PORT,
      network,
      hosts,
    });
    host.system.settings.set(BOOT_ID_SETTING, BOOT_ID);
    hosts.push(host);
    return host;
  };
  return { directory, reports, state: stateIn(join(directory, SNAPSHOT_FILE)), addHost };
}

/** Follows "Snapshot files" in docs/internals/formats.md. */
function stateIn(path: string): State {
  const bytes = readFileSync(path);
  const lengthAt = 13 + bytes.readUInt32BE(9);
  return JSON.parse(bytes.toString('utf8', lengthAt + 4, lengthAt + 4 + bytes.readUInt32BE(lengthAt))).state;
}

function stateOf(host: TestHost): State {
  const { state } = replicaOf(host);
  return state === null ? {} : JSON.parse(Buffer.from(encodeState(state)).toString()).state;
}

function storedPart(document: unknown): unknown {
  const isLive = (key: string, value: unknown): boolean =>
    LIVE_FIELDS.includes(key) || TIME.test(String(value));
  return JSON.parse(JSON.stringify(document, (key, value) => (isLive(key, value) ? undefined : value)));
}

/** A host reports its own containers from Docker, and only those of other hosts from the stored state. */
function withoutContainersOn({ name }: TestHost, document: unknown): unknown {
  if (!Array.isArray(document)) return document;
  return document.filter(({ kind, nodeName }) => kind === undefined || kind === 'host' || nodeName !== name);
}

function pick(state: State, isWanted: (field: string) => boolean): State {
  return Object.fromEntries(Object.entries(state).filter(([field]) => isWanted(field)));
}

describe.each(ALL_RELEASES)('the cluster that %s has stored', (release) => {
  test('starts with its whole state on every host, rises to the base level, and admits a host with its token', async () => {
    const { directory, reports, state, addHost } = await openRecording(release);
    const hosts = HOST_NAMES.map((name) => addHost(name, ADDRESSES[name]));
    const [a, ...learners] = hosts as [TestHost, ...TestHost[]];
    const kept = pick(state, (field) => !ADVANCING_FIELDS.includes(field));

    // One host runs at a time, so that each has only its own disk.
    for (const host of hosts.toReversed()) {
      const root = join(directory, host.name);
      cpSync(join(root, 'var/lib/tsflannel'), host.dataDir, { recursive: true });
      cpSync(join(root, 'run/tsflannel'), host.runDir, { recursive: true });
      await host.start();
      await becomes(`the state of ${host.name}`, () => missing(kept, stateOf(host)), []);
      expect(readFileSync(host.subnetFile)).toEqual(readFileSync(join(root, 'run/flannel/subnet.env')));
      if (host !== a) await host.stop();
    }

    // The other hosts are off.
    await becomes('the state of a', () => stateOf(a), { featureLevel: BASE_LEVEL });

    for (const [command, document] of Object.entries(reports.documents)) {
      const stored = storedPart(withoutContainersOn(a, document));
      await becomes(command, async () => missing(stored, await a.json(command)), []);
    }

    await Promise.all(learners.map((host) => host.start()));
    await addHost('d', NEW_ADDRESS).join(reports.token, a);
    for (const host of hosts)
      await becomes(`the members on ${host.name}`, () => host.json('members'), { length: hosts.length + 1 });
  });

  test('is restored from its snapshot', async () => {
    const { directory, reports, state, addHost } = await openRecording(release);
    const host = addHost('d', NEW_ADDRESS);
    const file = join(directory, SNAPSHOT_FILE);
    expect(missing(reports.snapshot, await host.json(['snapshot', 'inspect', file]))).toEqual([]);

    await host.json(['snapshot', 'restore', file, '--name', host.name, '--port', `${PORT}`]);
    await host.start();
    const kept = pick(state, (field) => RESTORED_FIELDS.includes(field));
    expect(missing(kept, stateOf(host))).toEqual([]);
    await becomes('the state', () => stateOf(host), { featureLevel: BASE_LEVEL });
    expect(missing(storedPart(reports.documents['leases']), await host.json('leases'))).toEqual([]);
  });
});
