/** The files that each release has left on its hosts, outside the Raft database, are read whole or converted. */
import {
  cpSync,
  existsSync,
  lstatSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  symlinkSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { afterAll, describe, expect, test } from 'vitest';
import { lastList } from '../../../src/agent/extras/applications/last-list.ts';
import { loadClock } from '../../../src/agent/membership/clock-file.ts';
import { refreshDropIn } from '../../../src/cli/docker/refresh-drop-in.ts';
import { isUnedited } from '../../../src/cli/service/unit-text.ts';
import { CONFIRMATIONS_FORMAT } from '../../../src/cluster/lists/confirmations-file.ts';
import { JournalEncoder, lastSave } from '../../../src/cluster/lists/list-journal.ts';
import { appliedCommandsFile } from '../../../src/cluster/replica/applied-commands-file.ts';
import { readLeaseCache } from '../../../src/cluster/state/leases/lease-cache.ts';
import { decodeSnapshotFile } from '../../../src/cluster/state/snapshot-file.ts';
import { NO_READING } from '../../../src/cluster/time/downtime.ts';
import { readAgentOptions } from '../../../src/config/agent-options.ts';
import { readSetupRecord } from '../../../src/config/setup-record.ts';
import { readFound } from '../../../src/dataplane/firewall/drivers/found-file.ts';
import { readObserved } from '../../../src/dataplane/firewall/drivers/observed-file.ts';
import { openBridgesIn } from '../../../src/dataplane/firewall/rules/main/ingress-filter.ts';
import { BootFilters, updateBootFilters } from '../../../src/dataplane/firewall/standby/boot-filters.ts';
import { RESTRICTIONS_FORMAT } from '../../../src/dataplane/networks/former-networks.ts';
import { StateFile, type StateFormat } from '../../../src/lib/files/state-file.ts';
import { createLog } from '../../../src/lib/logging/log.ts';
import { NETWORKD_DROP_IN, removeNetworkdDropIn } from '../../../src/migrate/networkd-drop-in.ts';
import { AppliedCni } from '../../../src/runtime/cni/applied.ts';
import { subnetsOfCni } from '../../../src/runtime/cni/config.ts';
import { readCniFile } from '../../../src/runtime/cni/host-files.ts';
import { hasKeptFile, isKeptFileInPlace, writeKeptFile } from '../../../src/runtime/cni/kept-file.ts';
import { VERDICTS_FORMAT } from '../../../src/runtime/containers/label-verdicts.ts';
import { NETWORK_DEVICE } from '../../../src/runtime/names.ts';
import { DockerUnit } from '../../../src/runtime/startup/docker-unit.ts';
import { dropIn } from '../../../src/runtime/startup/drop-in.ts';
import {
  DOCKER0_FILE,
  refreshNetworkManager,
  releaseDocker0,
} from '../../../src/runtime/startup/network-manager.ts';
import { HALF_CLOSE_FORMAT } from '../../../src/services/addresses/half-close.ts';
import { resolverHistory } from '../../../src/services/dns/upstream/resolver-history.ts';
import { EGRESS_FORMAT } from '../../../src/services/policy/egress/egress-file.ts';
import { HOLDS_FORMAT } from '../../../src/services/policy/reuse/holds-file.ts';
import { Ledger } from '../../../src/spread/files/ledger.ts';
import { overridePath, readProjectFiles, readStoredPlacement } from '../../../src/spread/host/files.ts';
import { recordOfOverride } from '../../../src/spread/plan/history.ts';
import type { Layout } from '../../../src/spread/plan/storage.ts';
import { parseAssignments, place } from '../../../src/spread/project/placement.ts';
import { parseProject } from '../../../src/spread/project/project.ts';
import { SavedSettings } from '../../../src/spread/worker/saved-settings.ts';
import { ALL_RELEASES } from '../../support/releases/releases.ts';
import { repository } from '../../support/repository.ts';
import { temporaryDirectory } from '../../support/temporary-directory.ts';
import { missing } from '../surface.ts';
import {
  BOOT_ID,
  DOCKER_COMMAND,
  HOST_NAMES,
  PACKAGE,
  PROJECT_DIRECTORY,
  unpackArchive,
} from './recording.ts';

const DATA_DIR = '/var/lib/tsflannel';
const RUN_DIR = '/run/tsflannel';
const PROJECT_DATA = `${PROJECT_DIRECTORY}/data`;
const DEVICES_FILE = '/usr/lib/NetworkManager/conf.d/tsflannel.conf';
/** The fields that say whose file it is, which the readers check and leave out. */
const ENVELOPE = ['formatVersion', 'bootId'];

const read = (...path: readonly string[]): string => readFileSync(join(...path), 'utf8');
const readJson = (path: string): ReturnType<typeof JSON.parse> => JSON.parse(read(path));

function readerOf<T>(format: StateFormat<T>): (path: string) => Promise<T | null> {
  return (path) => new StateFile(path, format).read();
}

/** The readers of the files that count as missing if they are not understood, so that no agent would fail on them. */
const READERS: Readonly<Record<string, (path: string) => unknown>> = {
  'addresses.json': readerOf(HOLDS_FORMAT),
  'agent-shortcut.json': async (path) => ({
    options: await readAgentOptions(join(dirname(path), 'agent.json')),
  }),
  'confirmations.json': readerOf(CONFIRMATIONS_FORMAT),
  'dataplane.json': readLeaseCache,
  'egress.json': readerOf(EGRESS_FORMAT),
  'found.json': (path) => readFound(path, BOOT_ID),
  'half-close.json': readerOf(HALF_CLOSE_FORMAT),
  'image-labels.json': readerOf(VERDICTS_FORMAT),
  'last-containers': (path) => lastList(readJson(path)),
  'observed.json': (path) => readObserved(path, BOOT_ID),
  'received-lists.json': (path) => {
    // The lists have another form in memory, so they are compared as they would be written again.
    const save = lastSave(readFileSync(path));
    return save && JSON.parse(new JournalEncoder().encode(save).text);
  },
  'resolvers.json': (path) => resolverHistory(readJson(path)),
  'restrictions.json': readerOf(RESTRICTIONS_FORMAT),
  'setup.json': (path) => readSetupRecord(dirname(path)),
};

function filesBelow(directory: string): readonly string[] {
  return readdirSync(directory, { recursive: true, withFileTypes: true })
    .filter((entry) => !entry.isDirectory())
    .map(({ parentPath, name }) => join(parentPath, name));
}

/** The recorded project as `spread a` sees it, which knows of host b only from the stored files. */
function allOnHostA(): Layout {
  const db = { volumes: [{ type: 'bind', source: PROJECT_DATA, target: '/data' }] };
  const project = parseProject({ name: 'shop', services: { db, web: {} } });
  const assignments = parseAssignments(['a'], [{ id: '1', name: 'a', publicIp: null }]);
  const sources = new Map([[PROJECT_DATA, { content: 'data', identity: '', changedAtMs: 0 } as const]]);
  return {
    placement: place(project, ['db', 'web'], assignments, 'a'),
    storage: { sources, imageVolumes: new Map() },
  };
}

// `spread --all` needs real containers, so these files are from hosts of its tests. 2.2.0's host was replacing a service.
test.for(['2.1.0', '2.2.0'])(
  'the record of a deployment with %s is read with all its fields',
  async (release) => {
    const directory = join(repository, `test/released/stored/deployed-${release}`);
    expect((await Ledger.read(directory)).initial).toEqual(readJson(join(directory, 'deployed.json')));
  },
);

test('the settings that 2.2.0 has kept for a return are found', async () => {
  const ledger = await Ledger.read(join(repository, 'test/released/stored/deployed-2.2.0'));
  const settings = new SavedSettings(ledger);
  const formers = ledger.initial?.formers ?? [];
  expect(await Promise.all(formers.map((former) => settings.read(former)))).toMatchObject([
    { document: { name: 'site', services: { api: { environment: { VERSION: '1' } } } }, variables: {} },
  ]);
});

describe.each(ALL_RELEASES)('the files of %s', (release) => {
  const directory = mkdtempSync(join(tmpdir(), 'tsflannel-recording-'));
  afterAll(() => rmSync(directory, { recursive: true }));
  const reports = unpackArchive(release, directory);
  const [a = '', b = '', c = ''] = HOST_NAMES.map((name) => join(directory, name));
  const files = filesBelow(directory);

  test('in the data directory and the run directory are read with all their fields', async () => {
    const known = files.flatMap((path) => {
      const reader = READERS[basename(path)] ?? READERS[basename(dirname(path))];
      return reader === undefined ? [] : [{ path, reader }];
    });
    expect(known.length).toBeGreaterThan(HOST_NAMES.length);
    for (const { path, reader } of known) {
      const content = readJson(path);
      // dataplane.json wraps its fields, beside their checksum.
      const written = Object.entries(content.body ?? content).filter(([field]) => !ENVELOPE.includes(field));
      const fields = Array.isArray(content) ? content : Object.fromEntries(written);
      expect(missing(fields, await reader(path)), path).toEqual([]);
    }
  });

  test('with the cluster time, the last commands and the backups are understood', async () => {
    for (const path of files.filter((each) => each.endsWith('/clock.json'))) {
      // In an empty folder, no backup can stand in for the file.
      const alone = temporaryDirectory();
      cpSync(path, join(alone, 'clock.json'));
      expect(await loadClock(alone, readJson(path).clusterId)).not.toEqual(NO_READING);
    }
    const log = createLog({ level: 'info', format: 'json', colours: false }, { write: () => undefined });
    for (const path of files.filter((each) => each.endsWith('/trail.json')))
      expect(await appliedCommandsFile(path, log).load()).toHaveLength(readJson(path).indexes.length);
    const backups = files.filter((each) => each.includes('/backups/'));
    const clusterIds = backups.map((path) => decodeSnapshotFile(readFileSync(path)).state.clusterId);
    expect([...new Set(clusterIds)]).toEqual([readJson(join(a, DATA_DIR, 'cluster.json')).clusterId]);
  });

  test("for the agent's unit may be replaced, whether installed or copied by hand", () => {
    const shipped = read(repository, 'deploy/tsflannel.service');
    for (const folder of ['/etc/systemd/system', `${PACKAGE}/deploy`])
      expect(isUnedited(read(a, folder, 'tsflannel.service'), shipped), folder).toBe(true);
  });

  test("for Docker's start become today's drop-in, with the same command and paths", async () => {
    const { notes } = await refreshDropIn(new DockerUnit(a), { reload: async () => undefined });
    expect(notes.join()).not.toContain('Warning');
    expect(read(a, '/etc/systemd/system/docker.service.d/tsflannel.conf')).toBe(
      dropIn(DOCKER_COMMAND, { dataDir: DATA_DIR, subnetFile: '/run/flannel/subnet.env' }),
    );
  });

  if (new BootFilters(c).exists('ingress'))
    test('for the boot filter still protect the bridge of the network tsflannel', async () => {
      await updateBootFilters(c);
      expect(openBridgesIn(await new BootFilters(c).read('ingress'))).toEqual([NETWORK_DEVICE]);
    });

  test('for NetworkManager are converted, and that for docker0 can be removed', async () => {
    // "doctor --fix" puts such a copy there.
    const copy = DEVICES_FILE.replace('/usr/lib', '/etc');
    cpSync(join(a, DEVICES_FILE), join(a, copy));
    await refreshNetworkManager(new DockerUnit(a));
    expect(read(a, copy)).toBe(read(repository, 'deploy/host', DEVICES_FILE));
    expect(read(a, DOCKER0_FILE)).toContain('match-device=interface-name:docker0\nmanaged=0');
    expect(await releaseDocker0(a)).toEqual({ changed: true, notes: [] });
  });

  if (existsSync(join(a, NETWORKD_DROP_IN)))
    test('for systemd-networkd are removed', async () => {
      await removeNetworkdDropIn(a);
      expect(existsSync(join(a, NETWORKD_DROP_IN))).toBe(false);
    });

  if (existsSync(join(b, DATA_DIR, 'cni.json')))
    test("for CNI are the agent's, and become a regular file with the same subnet", async () => {
      const cni = new AppliedCni(b, { dataDir: join(b, DATA_DIR), runDir: RUN_DIR });
      const path = '/etc/cni/net.d/10-tsflannel.conflist';
      if (lstatSync(join(b, path)).isSymbolicLink()) {
        const target = join(b, readlinkSync(join(b, path)));
        rmSync(join(b, path));
        symlinkSync(target, join(b, path));
      }
      const settings = (await cni.readSettings()) ?? expect.unreachable('the record was not read');
      expect(settings.path).toBe(path);
      expect(await hasKeptFile(b, settings)).toBe(true);

      const network = readCniFile(b, path).network ?? expect.unreachable('the configuration was not read');
      const subnets = subnetsOfCni(network);
      expect(read(b, '/run/flannel/subnet.env')).toContain(
        `FLANNEL_SUBNET=${subnets.join().replace('.0/', '.1/')}`,
      );
      await writeKeptFile(b, settings, { subnets, mtu: 1_400, ipMasq: false }, network);
      expect([lstatSync(join(b, path)).isFile(), isKeptFileInPlace(b, settings)]).toEqual([true, true]);
    });

  const { spread } = reports;
  if (spread !== undefined)
    test('for a spread project tell where each service runs, and which data has stayed here', async () => {
      const project = await readProjectFiles(
        join(a, PROJECT_DIRECTORY),
        {},
        join(a, '/var/lib/tsflannel-spread'),
      );
      expect(project.files).toEqual(['compose.yaml']);
      const { record, override } = await readStoredPlacement(project, 'shop');
      expect(override.text).toBe(spread.override);

      const placement = record ?? recordOfOverride(allOnHostA(), override);
      expect(placement?.services.map(({ key, hosts }) => ({ name: key, hosts }))).toEqual(spread.services);
      expect(placement).toMatchObject({ host: 'a', hosts: ['a', 'b'], copies: [{ source: PROJECT_DATA }] });
      if (record !== null)
        expect(record).toEqual(readJson(join(dirname(overridePath(project, 'shop')), 'placement.json')));
    });
});
