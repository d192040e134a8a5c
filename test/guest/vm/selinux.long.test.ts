/**
 * The README's steps on a machine that enforces Debian's SELinux policy. Red Hat's policy has other types, so this shows
 * that the service and the drop-in work with SELinux, but not that they fit that policy's rules.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { afterAll, beforeAll, beforeEach, expect, onTestFailed, test } from 'vitest';
import { run } from '../../support/command.ts';
import { buildArchive, packBuilt } from '../../support/docker/packages.ts';
import { becomes, eventually } from '../../support/eventually.ts';
import { repository } from '../../support/repository.ts';
import { testsAreSteps } from '../../support/steps.ts';
import { Machine, WITH_SELINUX } from './machine.ts';

const SLOW_MS = 600_000;
const NODE = '/usr/local/lib/tsflannel/current/bin/node';
const DROP_INS = '/etc/systemd/system/tsflannel.service.d';
/** The unit's time limits are meant for real processors. */
const PATIENCE = '[Service]\nTimeoutSec=900\nEnvironment=AGENT_WATCHDOG_SEC=0\n';

const directory = mkdtempSync(join(tmpdir(), 'tsflannel-selinux-'));
let machine: Machine;
let labelsWithoutDropIn: string;

const shell = async (script: string): Promise<string> => (await machine.shell(script)).trim();

testsAreSteps();
beforeAll(async () => {
  const archive = await buildArchive(await packBuilt(join(directory, 'tree')), directory, 'x64');
  await run(['sh', '-c', 'sha256sum *.tar.gz >SHA256SUMS'], { cwd: directory });
  machine = await Machine.start(1, undefined, WITH_SELINUX);
  for (const file of [archive, join(directory, 'SHA256SUMS'), join(repository, 'deploy/install.sh')])
    await machine.put(file, basename(file));
  await machine.put(join(repository, 'dist/test/support/dns-client.js'), 'dns-client.mjs');
  await shell(`
    mkdir -p ${DROP_INS}
    printf '${PATIENCE}' >${DROP_INS}/patience.conf
    tar -C /bin -c busybox | docker import - busybox`);
  labelsWithoutDropIn = await dockerLabels();
});
beforeEach(() => onTestFailed(async () => void process.stderr.write(await machine.report())));
afterAll(async () => {
  await machine?.stop();
  rmSync(directory, { recursive: true });
});

/** The labels of dockerd, of the socket's file, and of the socket itself, which decides who may connect. */
function dockerLabels(): Promise<string> {
  return shell(`
    ps -o label= -p $(cat /run/docker.pid)
    stat --format %C /run/docker.sock
    inode=$(ss --no-header --listening --unix src /run/docker.sock | awk '{ print $6 }')
    stat --dereference --format %C $(find /proc/1/fd -lname "socket:?$inode?")`);
}

async function expectWorkingHost(): Promise<void> {
  expect(await shell('getenforce')).toBe('Enforcing');
  const status = async (): Promise<unknown> => JSON.parse(await shell('tsflannel status --json || true'));
  await becomes('the status', status, { health: 'healthy', problems: [] }, SLOW_MS);
  const ping = (): Promise<string> =>
    shell('docker exec web /busybox ping -c 1 -W 60 web.tsflannel.internal');
  expect(await eventually('a ping by name', ping, SLOW_MS)).toContain('bytes from 10.5.1.2:');
  expect(await dockerLabels()).toBe(labelsWithoutDropIn);
}

test("install.sh names the boolean that Node needs under Debian's policy, and then succeeds", async () => {
  const failure = await shell('! sh install.sh 2>&1');
  const [advice] = /setsebool [^"]+/.exec(failure) ?? [];
  expect(await shell(`${advice}; sh install.sh`)).toContain('Installed tsflannel');
});

test("the README's steps put a container on the host's subnet, and Docker keeps its labels", async () => {
  await shell('tsflannel init --detach --timeout 800s');
  await shell(`
    tsflannel docker-opts --format dropin --apply
    systemctl daemon-reload && systemctl restart docker
    docker run --detach --name web --restart always --stop-signal KILL busybox /busybox sleep 100000`);
  await expectWorkingHost();
});

test('no lookup fails while the agent restarts', async () => {
  await shell(`
    ${NODE} dns-client.mjs 127.0.0.1 web.tsflannel.internal 60000 0 >lookups 2>&1 &
    echo $! >client`);
  await becomes('the client', () => shell('cat lookups'), /asking/, SLOW_MS);
  // The client sends each query once, and the next one after the response, so a lost query keeps it from ending.
  await shell('systemctl restart tsflannel; kill $(cat client)');
  const readResult = async (): Promise<{ answers: string[] }> => JSON.parse(await shell('tail -n 1 lookups'));
  const { answers } = await eventually('the last response', readResult, SLOW_MS);
  expect([...new Set(answers)]).toEqual(['10.5.1.2']);
});

test('after a reboot the container is back, and Docker and its new socket have their labels', async () => {
  await machine.reboot();
  await expectWorkingHost();
});

test('the policy has denied nothing to the agent, its tools, systemd or the drop-in', async () => {
  // grep exits with 2 if the log is missing.
  const denials = await shell("grep -E 'avc: +denied' /var/log/audit/audit.log || test $? = 1");
  const relevant = /scontext=\w+:\w+:(init|initrc|iptables)_t|tcontext=\w+:\w+:initrc_|tsflannel/;
  expect(denials.split('\n').filter((line) => relevant.test(line))).toEqual([]);
});
