/**
 * Follows docs/guides/https.md with real Traefik, and with Pebble in place of Let's Encrypt. Only in the long run.
 *
 *     server 203.0.113.10 ── internet ── 192.0.2.10 router 192.168.1.1 ── home .50, printer .60
 *                               └── pebble 198.51.100.2, laptop 198.51.100.7
 *
 * The machine's kernel may lack WireGuard, so the cluster is not encrypted, and the router forwards the VXLAN port.
 * test/guest/vm/rented-server.long.test.ts has the encrypted way.
 */
import { describe, expect, onTestFailed, test } from 'vitest';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { importTraefikFor, startPebble } from '../support/docker/pebble.ts';
import { becomes, eventually, passes } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import { Home } from '../support/lab/home.ts';
import type { Host } from '../support/lab/lab.ts';
import { listen } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { bootWithCompose, codeBlock, commandLine, commands, importImage } from '../support/manual/manual.ts';

const GUIDE = 'https.md';
const TRAEFIK_YAML = codeBlock(GUIDE, 'name: traefik');
/** With a stand-in for a database, on the project's own network. */
const BLOG_YAML = codeBlock(GUIDE, 'name: blog').replace('services:', '$&\n  db: { image: traefik/whoami }');
const COMPOSE_TRAEFIK = 'docker compose -f traefik.yaml';
/** For an application at home, the guide's host-a is the server, and its host-b the machine at home. */
const NAMES_OF_SERVER = ['server', 'host-a'];

/** Stands in for whoami, and responds with the visitor's address. */
async function importWhoami(root: DebianRoot): Promise<void> {
  const script = '/cgi-bin/index.cgi';
  await root.shell(
    `printf '#!/bin/busybox sh\\necho; echo $HTTP_X_FORWARDED_FOR' | install -D /dev/stdin ${script}`,
  );
  await importImage(root, 'traefik/whoami', [script], ['busybox', 'httpd', '-f']);
}

describe('HTTPS through a rented server', { timeout: 400_000 }, () => {
  let server: DebianRoot;
  let home: DebianRoot;
  let laptop: Host;
  let printer: Host;
  let rootCertificate: string;

  useLab(async (lab) => {
    const rented = await lab.l2('rented');
    const wan = await lab.l2('wan');
    const elsewhere = await lab.l2('elsewhere');
    await lab.router('internet', [
      { l2: rented, address: '203.0.113.1/24' },
      { l2: wan, address: '192.0.2.1/24' },
      { l2: elsewhere, address: '198.51.100.1/24' },
    ]);
    const house = await Home.create(lab, 'router', { wan, gateway: '192.0.2.1', publicIp: '192.0.2.10' });
    const vps = await lab.host('server', { l2: rented, address: '203.0.113.10/24', gateway: '203.0.113.1' });
    const nas = await house.host('home', 50);
    await house.forward(8472, nas);
    printer = await house.host('printer', 60);
    const outside = { l2: elsewhere, gateway: '198.51.100.1' };
    const pebble = await lab.host('pebble', { ...outside, address: '198.51.100.2/24' });
    laptop = await lab.host('laptop', { ...outside, address: '198.51.100.7/24' });
    laptop.resolvConf(`nameserver ${pebble.address}\n`);
    rootCertificate = await startPebble(pebble, vps.address);

    async function prepare(host: Host): Promise<DebianRoot> {
      const root = await bootWithCompose(host, pebble.address);
      await importTraefikFor(pebble, root);
      await root.run(['tee', 'traefik.yaml'], { input: TRAEFIK_YAML });
      return root;
    }
    [server, home] = await Promise.all([prepare(vps), prepare(nas)]);
    await importWhoami(home);
    await home.run(['tee', 'blog.yaml'], { input: BLOG_YAML });
  });

  async function follow(words: string): Promise<void> {
    let token = '';
    for (const { host, line } of commands(GUIDE, words)) {
      const typed = line.replace('TOKEN', token).replace('--encryption wireguard', '--encryption none');
      const root = NAMES_OF_SERVER.includes(host) ? server : home;
      const output = await root.shell(`TSFLANNEL_TIMEOUT=60s ${typed}`);
      token = /tsf1\.\S+/.exec(output)?.[0] ?? token;
    }
  }

  function browse(from: Host, line: string): Promise<string> {
    return from.run(['sh', '-c', `${line} --max-time 5 --noproxy '*' --cacert ${rootCertificate}`]);
  }

  /** Waits until a visitor gets the page with a valid certificate, and the application sees that visitor's address. */
  async function expectServed(
    from: Host = laptop,
    line: string = commandLine(GUIDE, 'curl -fsS https'),
  ): Promise<void> {
    onTestFailed(async () => {
      for (const root of [server, home]) process.stderr.write(await root.shell(`${COMPOSE_TRAEFIK} logs`));
    });
    expect(await eventually(line, () => browse(from, line))).toBe(`${from.address}\n`);
  }

  async function expectNoProblems(): Promise<void> {
    for (const root of [server, home])
      await passes(`${root.host.name} has no problem`, async () =>
        expect(JSON.parse(await root.shell('tsflannel status --json || true')).problems).toEqual([]),
      );
  }

  /** The names of those hosts whose port 8080 the application reaches. */
  async function reachedByBlog(hosts: readonly Host[]): Promise<readonly string[]> {
    const reached: string[] = [];
    for (const { name, address } of hosts) {
      const { code } = await home.tryRun(`docker exec blog-app-1 busybox nc -w 2 ${address} 8080`.split(' '));
      if (code === 0) reached.push(name);
    }
    return reached;
  }

  test('Traefik passes the HTTP challenge, serves the application at home, and redirects HTTP', async () => {
    await follow('tsflannel init');
    await follow('network create');
    await follow('blog.yaml up');
    await expectServed();
    const redirect = await browse(laptop, 'curl -sI http://blog.example.org/');
    expect(redirect).toContain('Location: https://blog.example.org/');
  });

  test('the confined application is served and reaches the internet, but not the LAN or a host', async () => {
    const hosts = [laptop, printer, home.host, server.host];
    for (const host of hosts) await listen(host);
    expect(await reachedByBlog(hosts)).toEqual(['laptop', 'printer', 'home', 'server']);
    await follow('--egress internet');
    expect(await reachedByBlog(hosts)).toEqual(['laptop']);
    await expectServed();
    expect(await home.shell(`! ${commandLine(GUIDE, 'tsflannel why')}`)).toMatch(
      /--allow-to .*192.168.1.1:80/,
    );
    await server.shell('tsflannel why blog-app-1:80 --from traefik-traefik-1');
    await expectNoProblems();
  });

  async function connects(container: string, target: string): Promise<boolean> {
    const line = `docker exec ${container} busybox nc -w 2 ${target.replace(':', ' ')}`;
    return (await home.tryRun(line.split(' '))).code === 0;
  }

  /** Waits until the output of `why`, as one line, has these words. */
  async function whySays(target: string, from: string, words: string | RegExp): Promise<void> {
    const read = async (): Promise<string> => {
      const { stdout, stderr } = await home.tryRun(['tsflannel', 'why', target, '--from', from]);
      return `${stdout}${stderr}`.replace(/\s+/g, ' ');
    };
    await becomes(`why ${target} --from ${from}`, read, containing(words));
  }

  test('why says that a second application is only partly confined, until it is listed', async () => {
    await home.run('docker compose -f - up -d'.split(' '), { input: BLOG_YAML.replaceAll('blog', 'wiki') });
    const target = `${printer.address}:8080`;
    expect([await connects('wiki-app-1', target), await connects('wiki-db-1', target)]).toEqual([
      false,
      true,
    ]);
    await whySays(target, 'wiki-app-1', /^cause: .* Project wiki is not in /);
    await server.shell('tsflannel network update web --egress-projects blog,wiki');
    expect(await connects('wiki-db-1', target)).toBe(false);
    await whySays(target, 'wiki-app-1', /^cause: (?!.*stay open)/);
  });

  test('why shows no reply to a ping where only one port is permitted', async () => {
    const target = `${printer.address}:8080`;
    await server.shell(`tsflannel network update web --allow-to blog=${target}`);
    expect(await connects('blog-db-1', target)).toBe(true);
    await home.shell(`! docker exec blog-db-1 busybox ping -c 1 -W 1 ${printer.address}`);
    await whySays(target, 'blog-db-1', /^works: (?!.*reply)/);
    await whySays(printer.address, 'blog-db-1', 'opens all ports');
    const closed = `${printer.address}:8081`;
    await server.shell(`tsflannel network update web --allow-to blog=${closed}`);
    expect(await connects('blog-db-1', closed)).toBe(false);
    await whySays(closed, 'blog-db-1', /^cause: (?!.*reply)/);
  });

  test("with the guide's exception, the application reaches its own site", async () => {
    const target = `${server.host.address}:443`;
    expect(await connects('blog-app-1', target)).toBe(false);
    await server.shell(`tsflannel network update web --allow-to blog=${target}`);
    expect(await connects('blog-app-1', target)).toBe(true);
  });

  test("no exception is advised for another application's database, which none opens", async () => {
    const format = '{{.NetworkSettings.Networks.blog_default.IPAddress}}:80';
    const target = (await home.run(['docker', 'inspect', '--format', format, 'blog-db-1'])).trim();
    expect([await connects('blog-app-1', target), await connects('wiki-app-1', target)]).toEqual([
      true,
      false,
    ]);
    await whySays(target, 'wiki-app-1', 'no network in common');
    await becomes(
      'the suggestion',
      () => home.shell('tsflannel connections --suggest'),
      containing(`left out: wiki=${target} `),
    );
    expect(await home.shell('tsflannel connections wiki')).not.toContain(`wiki=${target}`);
    await server.shell(`tsflannel network update web --allow-to wiki=${target}`);
    expect(await connects('wiki-app-1', target)).toBe(false);
  });

  test('why advises a full name for one that both applications have, and an address for a public one', async () => {
    const name = 'app.wiki.project.tsflannel.internal';
    await whySays('app:80', 'wiki-app-1', `Use ${name},`);
    await home.shell(`docker exec wiki-app-1 busybox nslookup -type=a ${name}`);
    await whySays(`${name}:80`, 'wiki-app-1', /^works/);
    await whySays('wiki.example.org:443', 'wiki-app-1', 'give its address');
    await home.shell('docker compose -p wiki down --timeout 0');
  });

  test('the certificate survives a new container and a reboot of the server', async () => {
    const line = `${commandLine(GUIDE, 'curl -fsS https')} --write-out '%{certs}'`;
    const before = await browse(laptop, line);
    expect(before).toContain('BEGIN CERTIFICATE');
    await server.shell(`${COMPOSE_TRAEFIK} down; ${COMPOSE_TRAEFIK} up -d`);
    await server.powerCycle();
    await expectServed();
    expect(await browse(laptop, line)).toBe(before);
  });

  test('a confined Traefik at home passes the challenge through forwarded ports', async () => {
    await follow('port add');
    await expectServed();
    await expectNoProblems();
  });

  test('of two proxies, the one that the name does not lead to fails the HTTP challenge', async () => {
    await server.shell(`tsflannel port rm 80 443; ${COMPOSE_TRAEFIK} up -d`);
    await expectServed();
    await home.shell(`${COMPOSE_TRAEFIK} down --volumes; ${COMPOSE_TRAEFIK} up -d`);
    await passes('Pebble refuses', async () =>
      expect(await home.shell(`${COMPOSE_TRAEFIK} logs`)).toMatch(/acme:error:.*acme-challenge/),
    );
  });

  test('with the DNS challenge, both proxies get a certificate', async () => {
    // Pebble's DNS server has no NS records, which Traefik's own check of the record needs.
    const provider = `exec
      - --certificatesResolvers.letsencrypt.acme.dnsChallenge.propagation.disableChecks=true`;
    const lines = codeBlock(GUIDE, 'dnsChallenge').replace('cloudflare', provider);
    for (const root of [server, home]) {
      await root.run(['tee', 'traefik.yaml'], { input: TRAEFIK_YAML.replace(/.*httpChallenge.*\n/, lines) });
      await root.shell(`
        echo CF_DNS_API_TOKEN=unused >.env
        ${COMPOSE_TRAEFIK} down --volumes
        ${COMPOSE_TRAEFIK} up -d`);
      const line = commandLine(GUIDE, '--resolve').replace(server.host.address, root.host.address);
      await expectServed(root === home ? printer : laptop, line);
    }
    await expectNoProblems();
  });
});
