/**
 * Restarts that nobody notices. Host a has a real systemd, and nginx, which looks up a backend on host b every second.
 * The agent must be back within four seconds, so run this on an otherwise idle machine.
 */
import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { describe, expect, test } from 'vitest';
import type { Program } from '../support/command.ts';
import { DebianRoot } from '../support/docker/debian-root.ts';
import { ENGINES, pathOf, startEngine } from '../support/docker/docker-engine.ts';
import { becomes, passes, until } from '../support/eventually.ts';
import { AgentWithCgroups } from '../support/lab/agent-with-cgroups.ts';
import { useLab } from '../support/lab/use-lab.ts';

const NGINX = '/var/cache/tsflannel-nginx/bookworm/usr/sbin/nginx';
const SERVER = fileURLToPath(new URL('../../dist/test/support/dns-server.js', import.meta.url));
const DNS_CLIENT = fileURLToPath(new URL('../../dist/test/support/dns-client.js', import.meta.url));
const RESOLVER = '10.99.1.1';
const ROUNDS = 20;
const KILL = 'systemctl kill --kill-who=main --signal=KILL tsflannel';
const NGINX_CONF = `
  daemon off; master_process off; user root; error_log stderr; pid /nginx.pid; events {}
  http {
    access_log off; resolver 127.0.0.11 valid=1s;
    server { listen 80; location / { set $backend backend; proxy_pass http://$backend:3000; } }
  }`;
/** Prints the status of one request after the other. */
const CLIENT = `
  for (;;) {
    const response = await fetch('http://127.0.0.1:8080/bin/true', { method: 'HEAD' }).catch((error) => ({ status: error.cause }));
    console.log(String(response.status));
    await new Promise((resolve) => setTimeout(resolve, 50));
  }`;

async function stores(root: DebianRoot, count: string): Promise<void> {
  await becomes('the number of stored descriptors', () => root.unitProperty('NFileDescriptorStore'), count);
}

describe.each(ENGINES.filter(({ release }) => release !== 'trixie'))('Docker $version', (engine) => {
  let root: DebianRoot;
  let client: Program;

  useLab(async (lab) => {
    if (!existsSync(NGINX)) throw new Error(`${NGINX} is missing; "test/long.sh restarts" fetches it`);
    const l2 = await lab.l2('lan');
    root = await DebianRoot.start(lab, l2);
    const router = await lab.host('router', { l2, address: `${RESOLVER}/24` });
    await router.start([process.execPath, SERVER, RESOLVER]).line(/listening/);
    const b = new AgentWithCgroups(await lab.host('b', { l2, address: '10.99.1.12/24', gateway: RESOLVER }));
    const docker = await startEngine(b.host.netns, b.host.directory, []);
    await root.host.ip(`route add default via ${RESOLVER}`);
    await root.installProgram();
    const { token } = await b.init();
    await root.shell(`
      rm /etc/resolv.conf; echo nameserver ${RESOLVER} >/etc/resolv.conf
      cat >/etc/systemd/system/docker.service <<END
[Service]
Type=notify
Delegate=yes
Environment=PATH=${pathOf(engine)}
ExecStart=/usr/bin/env dockerd --data-root=/run/docker-data
END
      systemctl daemon-reload; systemctl start docker
      tsflannel join ${token} ${b.host.address} --detach
      tsflannel docker-opts --apply
      mkdir -p /image/bin /image/var/lib/nginx /image/etc; cd /image
      cp /bin/busybox ${NGINX} bin; cp /etc/passwd /etc/group etc
      cat >nginx.conf <<'END'${NGINX_CONF}
END
      tar -c . | docker import - tools`);
    expect(await root.shell('docker version')).toContain(engine.version);
    await b.json(['network', 'create', 'shop', '--timeout', '60s']);
    await docker.runContainer('backend', ['--network', 'shop'], ['httpd', '-f', '-p', '3000', '-h', '/']);
    const libraries = ['/lib', ...(process.arch === 'x64' ? ['/lib64'] : [])].map(
      (at) => `-v ${at}:${at}:ro`,
    );
    await root.shell(`
      docker run -d --name nginx --network shop -p 8080:80 ${libraries.join(' ')} tools /bin/nginx -e stderr -c /nginx.conf
      docker network create other
      docker run -d --name other --network other tools /bin/busybox sleep inf`);
    client = root.host.start([process.execPath, '--input-type=module', '-e', CLIENT]);
    await client.line(/^200$/);
  });

  const lookUp = (from: string, name: string): Promise<string> =>
    root.shell(`docker exec ${from} /bin/busybox nslookup -type=a ${name}. || true`);
  const holdsNothing = (): Promise<void> =>
    passes('the store is empty', async () => {
      expect(await root.unitProperty('NFileDescriptorStore')).toBe('0');
      expect(await root.shell('ls -l /proc/1/fd')).not.toMatch(/bpf.(map|link)/);
      expect(await root.host.run(['cat', '/proc/net/netfilter/nfnetlink_log'])).toBe('');
    });

  /** Replaces the agent by a shell line. Resolves to how long there was none, and to the requests that have failed. */
  async function replaceAgent(line: string): Promise<{ awayMs: number; failed: readonly string[] }> {
    // A name that another network has asked for is held only while the agent counts as alive.
    expect(await lookUp('other', 'backend')).toContain('NXDOMAIN');
    const [pid, from] = [await root.unitProperty('MainPID'), client.lineCount];
    await root.shell(line);
    await until('the next agent runs', async () => ![pid, '0'].includes(await root.unitProperty('MainPID')));
    await root.shell('systemctl start tsflannel');
    const to = client.lineCount + 10;
    await client.until(() => client.lineCount >= to || undefined, 'further requests');
    const timeMs = async (of: string): Promise<number> =>
      Number(await root.unitProperty(`Active${of}TimestampMonotonic`)) / 1000;
    const awayMs = Math.round((await timeMs('Enter')) - (await timeMs('Exit')));
    return {
      awayMs,
      failed: client.stdout
        .split('\n')
        .slice(from, to)
        .filter((status) => status !== '200'),
    };
  }

  test.each([
    ['restarts', 'systemctl restart tsflannel'],
    ['kills', KILL],
  ])(`nginx fails no request in ${ROUNDS} %s of the agent`, { timeout: 600_000 }, async (what, line) => {
    const rounds = [];
    for (let round = 0; round < ROUNDS; round++) rounds.push(await replaceAgent(line));
    const times = rounds.map(({ awayMs, failed }) => `${awayMs}${failed.length > 0 ? ' (failed)' : ''}`);
    process.stdout.write(`Docker ${engine.version}, ${what}: back after ${times.join(', ')} ms\n`);
    expect(rounds.filter(({ failed }) => failed.length > 0)).toEqual([]);
  });

  test('an upgrade, which rewrites the unit, fails no request', async () => {
    expect(await replaceAgent('tsflannel service install')).toMatchObject({ failed: [] });
    await stores(root, '5');
  });

  test('a waiting query finds a container that has started while no agent ran, although Docker is slow', async () => {
    const signalDocker = (name: string) =>
      root.shell(`systemctl kill --kill-who=main --signal=${name} docker`);
    const alive = (verb: string) => root.host.run(['nft', `${verb} set ip tsflannel-names tsf-alive`]);
    let late: Program | undefined;
    let resumed: Promise<unknown> | undefined;
    await root.betweenAgents(KILL, async () => {
      await root.shell('docker run -d --name late --network tsflannel tools /bin/busybox sleep inf');
      await signalDocker('STOP');
      await alive('flush');
      late = root.host.start([process.execPath, DNS_CLIENT, RESOLVER, 'late.tsflannel.internal', '1', '0']);
      await late.line(/asking/);
      resumed = until("the next agent's heartbeat", async () =>
        (await alive('list')).includes('elements'),
      ).then(() => signalDocker('CONT'));
    });
    await resumed;
    expect(await late?.line(/answers/)).toContain('"10.5.');
    await root.shell('docker rm --force late');
  });

  test('the programs that the agent starts inherit no stored descriptor', async () => {
    const children = `pgrep --parent ${await root.unitProperty('MainPID')} || true`;
    // A child may exit between the two commands.
    const list = 'ls -l /proc/$pid/fd || [ ! -e /proc/$pid/exe ]';
    expect(await root.shell(`for pid in $(${children}); do ${list}; done`)).not.toContain('bpf');
  });

  test('stored descriptors of the wrong kind are replaced', async () => {
    await root.shell(`
      cat >/usr/local/bin/swap <<'END'
#!/bin/sh
LISTEN_FDNAMES=\${LISTEN_FDNAMES#*:}:\${LISTEN_FDNAMES%%:*} exec "$@"
END
      chmod +x /usr/local/bin/swap
      sed -i 's|^ExecStart=|&/usr/local/bin/swap |' /etc/systemd/system/tsflannel.service
      systemctl daemon-reload; systemctl restart tsflannel`);
    await passes('the backend resolves', async () =>
      expect(await lookUp('nginx', 'backend')).toContain('10.6.'),
    );
    await stores(root, '5');
    await root.shell(
      "sed -i 's|/usr/local/bin/swap ||' /etc/systemd/system/tsflannel.service; systemctl daemon-reload",
    );
  });

  test.each(['down', 'leave --yes'])('%s leaves nothing in the store', async (command) => {
    await root.shell('systemctl start tsflannel');
    await stores(root, '5');
    await root.shell(`docker rm --force nginx; tsflannel ${command}`);
    await holdsNothing();
  });
});
