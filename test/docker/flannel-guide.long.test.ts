/**
 * Types docs/guides/flannel.md as it is printed, on three hosts with systemd and Docker, one of them behind a router.
 * Then it makes the mistake that the guide warns of, and follows the advice. Only in the long run.
 */
import { dirname, join } from 'node:path';
import { describe, expect, test } from 'vitest';
import type { CheckResult } from '../../src/diagnose/doctor/checks.ts';
import { bootWithDocker } from '../support/docker/booted-host.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { becomes, passes } from '../support/eventually.ts';
import { byName, type Named } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { allCommands, codeBlock, commands } from '../support/manual/manual.ts';
import { dropInLine, initAndJoins } from '../support/manual/readme.ts';
import { repository } from '../support/repository.ts';

const GUIDE = 'flannel.md';
const README = '../../README.md';
const RESOLVER = '10.0.0.2';
const OWN_DROP_IN = '/etc/systemd/system/docker.service.d/override.conf';
const RESTART = 'systemctl daemon-reload && systemctl restart docker';
/** The blocks that only look. Their results take a moment to spread to other hosts. */
const CHECKS = ['ping -c1 10.2.2.2', '-q1 10.2.2.2', '-q1 10.2.3.2', 'ping -c1 box-c'];

let root: Named<DebianRoot>;
let token = '';

/** Runs a line, and fails unless it prints what the guide shows below it. */
async function type(host: string, line: string, shown: readonly string[] = []): Promise<string> {
  const output = await root(host).shell(
    `cd /srv; export TSFLANNEL_TIMEOUT=60s\n${line.replace('TOKEN', token)}`,
  );
  token = /tsf1\.\S+/.exec(output)?.[0] ?? token;
  expect(output.replaceAll(/[\d.]+ ms/g, '… ms')).toContain(shown.join('\n'));
  return output;
}

async function follow(words: string, isWanted = (_line: string): boolean => true): Promise<string> {
  let printed = '';
  for (const { host, line, shown } of commands(GUIDE, words))
    if (isWanted(line)) printed += await type(host, line, shown);
  return printed;
}

async function expectConnections(): Promise<void> {
  for (const words of CHECKS)
    await passes(words, () => follow(words, (line) => line.includes(words)), 60_000);
}

/** Doctor's check of Docker, with the findings whose advice it prints. */
async function dockerCheck(host: string): Promise<unknown> {
  const checks: CheckResult[] = JSON.parse(await type(host, 'tsflannel doctor --json || true'));
  const check = checks.find(({ code }) => code === 'D15');
  return { ...check, findings: check?.findings.filter(({ explainedBy }) => explainedBy === undefined) };
}

describe('docs/guides/flannel.md', { timeout: 300_000 }, () => {
  useLab(async (lab) => {
    const [lan, remote] = [await lab.l2('lan'), await lab.l2('remote')];
    await lab.router('router', [
      { l2: lan, address: '10.0.0.1/24' },
      { l2: remote, address: '10.0.1.1/24' },
    ]);
    const resolver = await lab.host('resolver', { l2: lan, address: `${RESOLVER}/24`, gateway: '10.0.0.1' });
    await resolver
      .start([process.execPath, join(repository, 'dist/test/support/dns-server.js')])
      .line(/listening/);
    const places = {
      'host-a': { l2: lan, address: '10.0.0.11/24', gateway: '10.0.0.1' },
      'host-b': { l2: lan, address: '10.0.0.12/24', gateway: '10.0.0.1' },
      'host-c': { l2: remote, address: '10.0.1.13/24', gateway: '10.0.1.1' },
    };
    const booting = Object.entries(places).map(async ([name, place]): Promise<[string, DebianRoot]> => {
      const booted = await bootWithDocker(await lab.host(name, place), RESOLVER);
      await booted.shell(`
        mkdir -p /srv/image/bin
        cp /bin/busybox /srv/image/bin
        for applet in sh ping traceroute; do ln -s busybox /srv/image/bin/$applet; done
        tar -cC /srv/image bin | docker import --change 'CMD ["sh"]' - busybox`);
      return [name, booted];
    });
    root = byName(await Promise.all(booting));
  });

  test("the README's three hosts get the guide's commands", () => {
    const inGuide = commands(GUIDE, '--peers').map(({ line }) => line.replace(' --config net.json', ''));
    for (const { line } of initAndJoins()) expect(inGuide).toContain(line);
    expect(commands(GUIDE, '--format dropin').map(({ line }) => line)).toEqual([dropInLine()]);

    const onPage = allCommands(GUIDE).map(({ host, line }) => ({ host, line }));
    const containers = commands(README, 'box-c').filter(({ line }) => line.startsWith('docker '));
    for (const { host, line } of containers) expect(onPage).toContainEqual({ host, line });
  });

  test("init and join write the subnet.env that is shown, and print the guide's next step", async () => {
    const printed = await follow('tsflannel init');
    for (const { line } of commands(GUIDE, '--format dropin')) expect(printed).toContain(`\n  ${line}\n`);
  });

  test('containers connect on both paths and by name, with generated and edited drop-ins', async () => {
    for (const host of ['host-a', 'host-c'])
      for (const { line } of commands(GUIDE, '--format dropin')) await type(host, line);
    await type('host-b', `mkdir -p ${dirname(OWN_DROP_IN)}`);
    await root('host-b').run(['tee', OWN_DROP_IN], { input: codeBlock(GUIDE, 'ExecStart=') });
    await type('host-b', RESTART);
    await follow('docker run', (line) => line.startsWith('docker run'));
    await expectConnections();
    await type('host-a', 'tsflannel doctor');
  });

  test('they connect again after a power cut of all hosts', async () => {
    await Promise.all(['host-a', 'host-b', 'host-c'].map((host) => root(host).powerCycle()));
    await expectConnections();
  });

  test('the Docker network is refused while a --bip waits for the restart of Docker', async () => {
    await type(
      'host-b',
      `docker rm --force box-b
      mv ${OWN_DROP_IN} /srv/own.conf
      echo 'DOCKER_OPTS=--bip=172.17.0.1/16' >/etc/default/docker
      ${RESTART}
      rm /etc/default/docker
      cp /srv/own.conf ${OWN_DROP_IN}`,
    );
    const refused = await root('host-b').tryRun(['tsflannel', 'docker-opts', '--apply']);
    expect(refused).toMatchObject({ code: 7, stderr: expect.stringContaining(OWN_DROP_IN) });
  });

  test('doctor names the network that keeps Docker from starting with --bip, also after a boot', async () => {
    await type('host-b', `rm ${OWN_DROP_IN}; tsflannel docker-opts --apply; cp /srv/own.conf ${OWN_DROP_IN}`);
    const finding = (text: string): object => ({
      findings: [{ code: 'docker-bip-taken', text: expect.stringContaining(`${text}: ${OWN_DROP_IN}`) }],
    });
    expect(await dockerCheck('host-b')).toMatchObject(finding('will fail at its next start'));
    await expect(type('host-b', RESTART)).rejects.toThrow();
    expect(await dockerCheck('host-b')).toMatchObject(finding('cannot start'));
    await root('host-b').powerCycle();
    await becomes('the check of Docker', () => dockerCheck('host-b'), finding('cannot start'));
  });

  test('its advice leads back to docker0', async () => {
    const advice = JSON.stringify(await dockerCheck('host-b'));
    expect(advice).toMatch(/put --bip back.*docker network rm tsflannel/);
    const [restart] = /systemctl daemon-reload[^"\\]+/.exec(advice) ?? [];
    await type(
      'host-b',
      `sed -i 's/ --bip=[^ ]*//' ${OWN_DROP_IN}
      ${restart}
      cp /srv/own.conf ${OWN_DROP_IN}
      docker network rm tsflannel
      ${RESTART}`,
    );
    await follow('docker run', (line) => line.includes('--name box-b'));
    await expectConnections();
    expect(await dockerCheck('host-b')).toMatchObject({ state: 'ok' });
  });
});
