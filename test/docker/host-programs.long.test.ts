/**
 * Docker itself as a client of the cluster: its log drivers through real boots under systemd, and a build. Follows the
 * recipes of services.md and access.md. Only in the long run.
 */
import { once } from 'node:events';
import { createServer } from 'node:net';
import { describe, expect, test } from 'vitest';
import { ipToBytes, toIp } from '../../src/lib/net/ip.ts';
import { writeQuery } from '../../src/services/dns/resolve/message.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES, pathOf } from '../support/docker/docker-engine.ts';
import { becomes, passes } from '../support/eventually.ts';
import { byName, type Named } from '../support/lab/cluster.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import { Namespace } from '../support/lab/namespace.ts';
import { bind } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { bootWithCompose, codeBlock, commands, readPage } from '../support/manual/manual.ts';

const ROUTER = '10.99.1.1';
const LOGS = 'logs.shop.tsflannel.internal';
const PORTS = { udp: [12201, 514], tcp: [601, 24224] };
/** The log options of each container, beside the guide's `app` with gelf. */
const DRIVERS = {
  'syslog-udp': `syslog --log-opt syslog-address=udp://${LOGS}:514`,
  'syslog-tcp': `syslog --log-opt syslog-address=tcp://${LOGS}:601`,
  fluentd: `fluentd --log-opt fluentd-address=${LOGS}:24224`,
  'fluentd-async': `fluentd --log-opt fluentd-address=${LOGS}:24224 --log-opt fluentd-async=true`,
};

describe.each(ENGINES.filter(({ release }) => release !== 'trixie'))(
  'Docker $version',
  { timeout: 400_000 },
  (engine) => {
    let root: Named<DebianRoot>;
    /** The ports at which the collector has received something. */
    const reached = new Set<number>();

    useLab(async (lab) => {
      const lan = await lab.l2('lan');
      await lan.ip(`address add ${ROUTER}/24 dev ${lan.bridge}`);
      const booting = ['host-a', 'host-b'].map(async (name, index): Promise<[string, DebianRoot]> => {
        const host = await lab.host(name, { l2: lan, address: `10.99.1.${11 + index}/24`, gateway: ROUTER });
        const booted = await bootWithCompose(host, ROUTER);
        await booted.shell(`
          mkdir -p /etc/systemd/system/docker.service.d /tmp/image/bin
          printf '[Service]\\nEnvironment=PATH=${pathOf(engine)}\\nExecStart=\\nExecStart=/usr/bin/env dockerd -H fd://\\n' \\
            >/etc/systemd/system/docker.service.d/engine.conf
          systemctl daemon-reload; systemctl restart docker
          cd /tmp/image; cp /bin/busybox bin; for name in sh date sleep nc; do ln -s busybox bin/$name; done
          echo '#!/bin/sh\nexec nc -w 10 "$2" 5432 -e busybox true' | install /dev/stdin bin/pg_isready
          tar -c . | docker import - busybox; docker tag busybox postgres:17`);
        return [name, booted];
      });
      root = byName(await Promise.all(booting));
      const token = /tsf1\.\S+/.exec(await shell('host-a', 'tsflannel init --iface eth0 --docker'))?.[0];
      await shell('host-b', `tsflannel join ${token} 10.99.1.11 --docker`);
      await shell('host-a', 'tsflannel network create shop');
      await shell('host-a', run('collector', '--network shop --label io.tsflannel.service=logs'));
      await collectAt(await namespaceOf('host-a', 'collector'));
      expect(await shell('host-b', 'docker version')).toContain(engine.version);
    });

    const shell = (host: string, script: string): Promise<string> =>
      root(host).shell(`export TSFLANNEL_TIMEOUT=60s; ${script}`);
    const run = (name: string, options: string, script = 'while date; do sleep 1; done'): string =>
      `docker run -d --name ${name} --restart always --stop-signal KILL ${options} busybox sh -c '${script}'`;
    const running = async (host: string): Promise<readonly string[]> =>
      (await shell(host, 'docker ps --format {{.Names}}')).trim().split('\n').sort();

    async function namespaceOf(host: string, name: string): Promise<Namespace> {
      const pid = (await shell(host, `docker inspect --format {{.State.Pid}} ${name}`)).trim();
      return new Namespace(name, `../..${root(host).pathOf(`/proc/${pid}/ns/net`)}`);
    }

    async function collectAt(collector: Namespace): Promise<void> {
      for (const port of PORTS.udp)
        (await bind(collector, '0.0.0.0', port)).on('message', () => reached.add(port)).unref();
      for (const port of PORTS.tcp) {
        const server = createServer((socket) =>
          socket
            .on('data', () => reached.add(port))
            .on('error', () => undefined)
            .unref(),
        );
        inNamespace(collector.netns, () => server.listen(port).unref());
        await once(server, 'listening');
      }
    }

    async function allDriversDeliver(): Promise<void> {
      reached.clear();
      await becomes('the ports with logs', async () => reached, new Set([...PORTS.udp, ...PORTS.tcp]));
    }

    test('gelf, syslog and fluentd send to a service by its full name', async () => {
      await passes('the service has its address', () => shell('host-b', 'tsflannel names logs'));
      for (const { host, line } of commands('services.md', '--log-driver')) await shell(host, line);
      for (const [name, options] of Object.entries(DRIVERS))
        await shell('host-b', run(name, `--network shop --log-driver ${options}`));
      await allDriversDeliver();
    });

    test('after a boot, their containers run and log again', async () => {
      await root('host-b').powerCycle();
      expect(await running('host-b')).toEqual(['app', ...Object.keys(DRIVERS)].sort());
      await allDriversDeliver();
    });

    test("a container's query that Docker repeats for a new agent does not get the host's response", async () => {
      await shell('host-a', run('db', '--network shop', 'nc -ll -p 5432 -e busybox true'));
      await shell('host-b', run('other-db', '--network tsflannel --network-alias db'));
      // Docker tries one resolver after the other, for four seconds each.
      await shell('host-b', `printf 'nameserver 10.99.1.%s\\n' 1 2 3 >/etc/resolv.conf`);
      await shell('host-b', run('client', '--network shop'));
      const forHost = await becomes(
        "the host's response",
        () => shell('host-b', 'getent hosts db.tsflannel.internal | cut -d" " -f1'),
        /^10\.5\./,
      );
      const socket = await bind(await namespaceOf('host-b', 'client'), '0.0.0.0', 0);

      await shell('host-b', 'systemctl stop tsflannel');
      socket.send(writeQuery(Buffer.of(1, 2), 'db.tsflannel.internal'), 53, '127.0.0.11');
      const [[response]] = await Promise.all([
        once(socket, 'message'),
        shell('host-b', 'systemctl start tsflannel'),
      ]);
      socket.close();
      expect(response.includes(Buffer.from(ipToBytes(toIp(forHost.trim()))))).toBe(false);
      await shell('host-b', 'docker rm --force client other-db');
    });

    test('a build on the host network reaches a database on another host', async () => {
      const [access, build] = commands('access.md', 'docker build').map(({ line }) => line);
      await root('host-b').run(['tee', '/srv/Dockerfile'], { input: codeBlock('access.md', 'RUN ') });
      await shell('host-a', `${access?.replace('=host-a', '=host-b')}`);
      const builder = `cd /srv; PATH=${pathOf({ ...engine, path: ENGINES[0]?.path ?? [] })}`;
      // The client of Docker 20.10 uses BuildKit without a plug-in.
      for (const usesBuildKit of [0, 1])
        await shell('host-b', `${builder} DOCKER_BUILDKIT=${usesBuildKit} ${build} --no-cache`);
      const compose = /`(build: .*?)`/.exec(readPage('access.md'))?.[1];
      await root('host-b').run(['tee', '/srv/compose.yaml'], {
        input: `services:\n  report:\n    ${compose}\n`,
      });
      await shell('host-b', 'cd /srv; docker compose build --no-cache');
    });

    test("the service address is in place before Docker starts, even while the voter's agent hangs", async () => {
      // fluentd gives up after three seconds, and a Docker on an idle machine is faster than the wait for a voter.
      const probe =
        "ExecStartPre=-/bin/sh -c 'nft list map ip tsflannel-services tsf-services >/run/services'";
      const dropIn = '/etc/systemd/system/docker.service.d/probe.conf';
      await root('host-b').run(['tee', dropIn], { input: `[Service]\n${probe}\n` });
      await shell('host-a', 'systemctl kill --kill-who=main --signal=STOP tsflannel');
      await root('host-b').powerCycle();
      expect(await shell('host-b', `rm ${dropIn}; cat /run/services`)).toContain('goto tsf-to-10-6-0-');
      await allDriversDeliver();
    });

    test("with UDP or fluentd-async, they also start at a boot while the collector's host is off", async () => {
      // Its connection attempt would hold up Docker's start for two minutes.
      await shell('host-b', 'docker rm --force syslog-tcp');
      await root('host-a').cutPower();
      await root('host-b').powerCycle();
      expect(await running('host-b')).toEqual(['app', 'fluentd-async', 'syslog-udp']);
    });
  },
);
