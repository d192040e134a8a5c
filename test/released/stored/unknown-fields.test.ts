/** A later release may add fields to a host's own files. After a downgrade, this build must read them as before. */
import { hash } from 'node:crypto';
import { cpSync, globSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { afterAll, expect, test } from 'vitest';
import { lastList } from '../../../src/agent/extras/applications/last-list.ts';
import { loadClock } from '../../../src/agent/membership/clock-file.ts';
import { loadIdentity } from '../../../src/cluster/certificates/identity.ts';
import { loadClusterFile } from '../../../src/cluster/cluster-file.ts';
import { CONFIRMATIONS_FORMAT } from '../../../src/cluster/lists/confirmations-file.ts';
import { JournalEncoder, lastSave } from '../../../src/cluster/lists/list-journal.ts';
import { appliedCommandsFile } from '../../../src/cluster/replica/applied-commands-file.ts';
import { readLeaseCache } from '../../../src/cluster/state/leases/lease-cache.ts';
import { nodeRecordFile } from '../../../src/cluster/state/leases/node-record.ts';
import { NO_READING } from '../../../src/cluster/time/downtime.ts';
import { readAgentOptions } from '../../../src/config/agent-options.ts';
import { readSetupRecord } from '../../../src/config/setup-record.ts';
import { readFound } from '../../../src/dataplane/firewall/drivers/found-file.ts';
import { readObserved } from '../../../src/dataplane/firewall/drivers/observed-file.ts';
import { SUSPENSION_FORMAT } from '../../../src/dataplane/firewall/fast-path-leftovers.ts';
import { RESTRICTIONS_FORMAT } from '../../../src/dataplane/networks/former-networks.ts';
import { StateFile, type StateFormat } from '../../../src/lib/files/state-file.ts';
import { canonicalJson } from '../../../src/lib/text/strict-json.ts';
import { AppliedCni } from '../../../src/runtime/cni/applied.ts';
import { VERDICTS_FORMAT } from '../../../src/runtime/containers/label-verdicts.ts';
import { HALF_CLOSE_FORMAT } from '../../../src/services/addresses/half-close.ts';
import { readPendingMove } from '../../../src/services/data/move-record.ts';
import { readRecord } from '../../../src/services/data/placement-record.ts';
import { resolverHistory } from '../../../src/services/dns/upstream/resolver-history.ts';
import { DENIALS_FORMAT } from '../../../src/services/policy/denial-keeper.ts';
import { EGRESS_FORMAT } from '../../../src/services/policy/egress/egress-file.ts';
import { HOLDS_FORMAT } from '../../../src/services/policy/reuse/holds-file.ts';
import { Ledger } from '../../../src/spread/files/ledger.ts';
import { recordingLog } from '../../support/fakes/fake-agent.ts';
import { OLDEST_SUPPORTED, RELEASES } from '../../support/releases/releases.ts';
import { repository } from '../../support/repository.ts';
import { missing } from '../surface.ts';
import { BOOT_ID, unpackArchive } from './recording.ts';

type Reader = (path: string) => unknown;

const readJson = (path: string): ReturnType<typeof JSON.parse> => JSON.parse(readFileSync(path, 'utf8'));

function readerOf<T>(format: StateFormat<T>): Reader {
  return (path) => new StateFile(path, format).read();
}

const READERS: Readonly<Record<string, Reader>> = {
  'addresses.json': readerOf(HOLDS_FORMAT),
  'agent-shortcut.json': (path) => readAgentOptions(join(dirname(path), 'agent.json')),
  'agent.json': readAgentOptions,
  'clock.json': async (path) => {
    // Without the backups, nothing can stand in for the file.
    rmSync(join(dirname(path), 'backups'), { recursive: true, force: true });
    return (await loadClock(dirname(path), readJson(path).clusterId)) !== NO_READING || null;
  },
  'cluster.json': (path) => loadClusterFile(dirname(path)),
  'cni.json': (path) => new AppliedCni('/', { dataDir: dirname(path), runDir: '' }).record.read(),
  'confirmations.json': readerOf(CONFIRMATIONS_FORMAT),
  'dataplane.json': readLeaseCache,
  'denials.json': readerOf(DENIALS_FORMAT),
  'deployed.json': async (path) => (await Ledger.read(dirname(path))).initial,
  'egress.json': readerOf(EGRESS_FORMAT),
  'fast-path.json': readerOf(SUSPENSION_FORMAT),
  'found.json': (path) => readFound(path, BOOT_ID),
  'half-close.json': readerOf(HALF_CLOSE_FORMAT),
  'identity.json': async (path) => (await loadIdentity(dirname(path)))?.nodeId,
  'image-labels.json': readerOf(VERDICTS_FORMAT),
  'last-containers': (path) => lastList(readJson(path)),
  'move.json': (path) => readPendingMove(dirname(path), '.'),
  'node.json': (path) => nodeRecordFile(dirname(dirname(path))).read(),
  'observed.json': (path) => readObserved(path, BOOT_ID),
  'placement.json': (path) => readRecord(dirname(path)),
  'received-lists.json': (path) => {
    // The lists have another form in memory, so they are compared as they would be written again.
    const save = lastSave(readFileSync(path));
    return save && JSON.parse(new JournalEncoder().encode(save).text);
  },
  'resolvers.json': (path) => resolverHistory(readJson(path)),
  'restrictions.json': readerOf(RESTRICTIONS_FORMAT),
  'setup.json': (path) => readSetupRecord(dirname(path)),
  'trail.json': (path) => appliedCommandsFile(path, recordingLog().log).load(),
};

/** The places of values from the replicated state. A new field there needs a feature level, which rules out a downgrade. */
const REPLICATED: Readonly<Record<string, RegExp>> = {
  'dataplane.json': /^\.body\.snapshot\.(config|own|peers|\w+\.(list|slots))$/,
  'denials.json': /\.(client|server)$/,
  'node.json': /\.(config|lease)$/,
  'received-lists.json': /\.list$/,
};

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-recording-'));
afterAll(() => rmSync(directory, { recursive: true }));
unpackArchive(RELEASES.at(-1) ?? OLDEST_SUPPORTED, directory);
addUnrecordedFiles(join(directory, 'a'));

const files = globSync(`${directory}/*/{run,var}/**/*.json`);
const kindOf = (path: string): string =>
  basename(dirname(path)) in READERS ? basename(dirname(path)) : basename(path);

/** Adds the files that the recorded hosts did not have. */
function addUnrecordedFiles(root: string): void {
  const move = join(repository, 'test/released/stored/pending-moves-2.0.0/copied/move.json');
  cpSync(move, join(root, 'var/lib/tsflannel-spread/shop/move.json'));
  const deployed = join(repository, 'test/released/stored/deployed-2.2.0/deployed.json');
  cpSync(deployed, join(root, 'var/lib/tsflannel-spread/shop/deployed.json'));

  const shortcut = { formatVersion: 1, options: { shortcut: ['false'] } };
  writeFileSync(join(root, 'var/lib/tsflannel/agent-shortcut.json'), JSON.stringify(shortcut));

  const runDir = join(root, 'run/tsflannel');
  const suspension = {
    formatVersion: 1,
    bootId: BOOT_ID,
    sysctls: ['net/of/a/later/release'],
    ranges: ['10.5.0.0/16'],
  };
  writeFileSync(join(runDir, 'fast-path.json'), JSON.stringify(suspension));

  const { nodeId, snapshot } = readJson(join(root, 'var/lib/tsflannel/dataplane.json')).body;
  const own = { name: 'a', lease: snapshot.own, runsFlannel: false, bondMacs: [] };
  const publicIps = { publicIp: null, publicIpv6: null };
  const leases = { config: snapshot.config, own, publicIps, peers: [own] };
  const node = { formatVersion: 1, name: 'a', nodeId, cniDir: '/etc/cni/net.d', leases };
  mkdirSync(join(runDir, 'kubernetes'));
  writeFileSync(join(runDir, 'kubernetes/node.json'), JSON.stringify(node));
}

/** The value with a new field in each of its objects, except below the places that `exempt` matches. */
function extended(value: unknown, exempt: RegExp | undefined, place = ''): unknown {
  if (typeof value !== 'object' || value === null || exempt?.test(place)) return value;
  if (Array.isArray(value)) return value.map((item) => extended(item, exempt, place));
  const fields = Object.entries(value).map(([key, field]) => [
    key,
    extended(field, exempt, `${place}.${key}`),
  ]);
  return { ...Object.fromEntries(fields), later: { since: '9.0.0' } };
}

test('every kind of file has a reader and a sample here', () => {
  expect(new Set(files.map(kindOf))).toEqual(new Set(Object.keys(READERS)));
});

test.each(Object.entries(READERS))('%s is read as before if it has unknown fields', async (kind, read) => {
  for (const path of files.filter((each) => kindOf(each) === kind)) {
    const before = await read(path);
    expect(before ?? null, path).not.toBeNull();

    const content = Object(extended(readJson(path), REPLICATED[kind]));
    if ('sha256' in content) content.sha256 = hash('sha256', canonicalJson(content.body));
    writeFileSync(path, JSON.stringify(content));
    expect(missing(before, await read(path)), path).toEqual([]);
  }
});
