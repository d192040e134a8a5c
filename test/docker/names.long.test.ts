/**
 * `docker exec a ping b` across hosts, as a user types it, with Debian's three engines. Each engine runs with the network
 * `tsflannel`, where Docker has a DNS of its own, and also with --bip and --mtu alone, as in the demo. Host a has
 * its resolver on the router, host b on loopback as with dnsmasq, and with --bip host c has none. test/guest/vm has a host with
 * systemd-resolved.
 */
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { describe, expect, test } from 'vitest';
import { run } from '../support/command.ts';
import { ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import { whySays } from '../support/docker/why.ts';
import { becomes, eventually, readOnce } from '../support/eventually.ts';
import { containing } from '../support/expected.ts';
import type { Agent } from '../support/lab/agent.ts';
import { AgentWithCgroups } from '../support/lab/agent-with-cgroups.ts';
import { byName, fourHosts, type Named, startCluster } from '../support/lab/cluster.ts';
import { useLab } from '../support/lab/use-lab.ts';

const NETWORKS = ['docker0', 'tsflannel'];
const SERVER = fileURLToPath(new URL('../../dist/test/support/dns-server.js', import.meta.url));
const RESOLVER = '10.99.1.1';
/** Another address of the router, which no host names as its resolver. */
const OTHER_RESOLVER = '10.99.2.1';
const HARDENED_OUTPUT = `table inet hardened { chain out { type filter hook output priority 0; policy drop;
  ct state established,related accept; oifname lo accept; th dport { 53, 6473, 8472 } accept; ip protocol icmp accept; }; }`;
/** A C program that prints the address of a name, as the resolver of its C library finds it. */
const LOOKUP = `
  #include <netdb.h>
  #include <stdio.h>
  int main(int count, char **words) {
    struct addrinfo *found;
    char text[64];
    return getaddrinfo(words[1], 0, 0, &found) ||
      getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST) || puts(text) < 0;
  }`;

describe.concurrent.each(NETWORKS)('containers on %s', (network) => {
  const onNetwork = network === 'docker0' ? [] : ['--network', network];
  let host: Named<{ agent: Agent; engine: Engine; address: string }>;
  /** The options that give a container the programs for lookups. */
  let volumes: readonly string[];

  useLab(async (lab) => {
    const { router, a, b, c } = await fourHosts(lab);
    for (const [where, address] of [
      [router, RESOLVER],
      [router, OTHER_RESOLVER],
      [b, '127.0.0.1'],
    ] as const)
      await where.start([process.execPath, SERVER, address]).line(/listening/);
    a.resolvConf(`nameserver ${RESOLVER}\n`);
    b.resolvConf('nameserver 127.0.0.1\n');
    // Without any resolver Docker's own DNS asks nobody, so there is no query to answer (docs/guides/troubleshooting.md).
    c.resolvConf(network === 'docker0' ? '' : `nameserver ${RESOLVER}\n`);
    const musl = join(lab.directory, 'musl');
    await run(['musl-gcc', '-static', '-o', musl, '-x', 'c', '-'], { input: LOOKUP });
    // The programs of this machine stand in for images, because there is no registry to pull one from.
    const mounts = [
      '/usr:/usr',
      '/lib:/lib',
      ...(process.arch === 'x64' ? ['/lib64:/lib64'] : []),
      `${musl}:/musl`,
      `${process.execPath}:/node`,
    ];
    volumes = mounts.map((mount) => `--volume=${mount}:ro`);
    const { agents } = await startCluster([a, b, c], [], {}, AgentWithCgroups);
    const started = agents.map(async (agent, place) => {
      const { name, netns, directory } = agent.host;
      const flags = network === 'docker0' ? [`--bip=${agent.gateway}`, '--mtu=1500'] : [];
      const engine = await startEngine(netns, directory, flags, ENGINES[place]);
      if (network !== 'docker0') await agent.json(['docker-opts', '--apply', '--timeout', '60s']);
      const { address } = await engine.runContainer(`box-${name}`, [
        ...[...onNetwork, '--label', 'com.docker.compose.service=web'],
        ...(network === 'docker0' ? [] : ['--network-alias', `alias-${name}`]),
        ...volumes,
      ]);
      return [name, { agent, engine, address }] as const;
    });
    host = byName(await Promise.all(started));
  });

  /** Runs a script in the container of a host until it succeeds: a name appears shortly after its container starts. */
  function exec(name: string, script: string): Promise<string> {
    return eventually(script, () =>
      host(name).engine.docker(['exec', `box-${name}`, '/bin/sh', '-ec', script]),
    );
  }

  test.each([
    ['a', 'b'],
    ['b', 'c'],
    ['c', 'a'],
  ])(
    '%s resolves the container of %s with busybox, musl, glibc and Node',
    { concurrent: false },
    async (from, to) => {
      const names = [
        `box-${to}`,
        `web.${to}.tsflannel.internal`,
        ...(network === 'docker0' ? [] : [`alias-${to}`]),
      ];
      const lookups = [
        ...names.map((name) => `/bin/ping -c 1 ${name} | grep 'bytes from'`),
        `/musl box-${to}`,
        `getent hosts box-${to}`,
        `/node -e 'dns.promises.resolve4("box-${to}").then(console.log)'`,
      ];
      const found = await exec(from, lookups.join('; '));
      expect(found.match(/10\.5\.\d+\.\d+/g)).toEqual(lookups.map(() => host(to).address));
    },
  );

  test.each(['b', 'c'])(
    'a dotted name resolves at the first attempt on %s, with parallel A and AAAA queries',
    { concurrent: false },
    async (name) => {
      // Two names, each asked once, because the kernel bypasses an agent that gets no processor for 1.5 s.
      expect(await exec(name, '/musl box-a >/dev/null; /musl web.a || /musl box-a.a || echo failed')).toBe(
        `${host('a').address}\n`,
      );
    },
  );

  test("Go's resolver resolves a container name: the Docker client reaches a web server by it", {
    concurrent: false,
  }, async () => {
    await exec('b', '/bin/httpd -p 8080 -h /bin');
    expect(await exec('a', 'GODEBUG=netdns=go docker -H tcp://box-b:8080 ps 2>&1 | grep 404')).toContain(
      'Not Found',
    );
  });

  test('reverse lookups and host names resolve, and external names resolve as before', {
    concurrent: false,
  }, async () => {
    expect(await exec('a', `getent hosts ${host('b').address}`)).toContain('box-b.b.tsflannel.internal');
    expect(await exec('a', '/musl c; /musl www.example.org')).toBe('10.99.1.13\n192.0.2.1\n');
    if (network !== 'docker0') expect(await exec('c', '/musl www.example.org')).toBe('192.0.2.1\n');
  });

  test('a container on another network resolves fully qualified and external names, but not short ones', {
    concurrent: false,
  }, async () => {
    const { engine } = host('b');
    await engine.docker(['network', 'create', 'own']);
    await engine.runContainer('inner', ['--network', 'own']);
    const ask = (name: string) =>
      engine.docker(['exec', 'inner', 'sh', '-c', `nslookup -type=a ${name}. || true`]);
    await becomes('the full name', () => ask('box-a.tsflannel.internal'), containing(host('a').address));
    expect(await ask('www.example.org')).toContain('192.0.2.1');
    expect(await ask('box-a')).toContain('NXDOMAIN');
  });

  test('a container resolves cluster names whichever DNS server it is configured with', {
    concurrent: false,
  }, async () => {
    expect(await exec('a', `/bin/nslookup -type=a box-b. ${OTHER_RESOLVER}`)).toContain(host('b').address);
  });

  test.each([
    ['a', 'box-c', true],
    // Docker forwards the queries of user-defined networks from the host: to loopback on b, and from version 28 on.
    ['b', 'box-c', network === 'docker0'],
    ['c', 'box-a', network === 'docker0'],
  ])(
    'a closed OUTPUT chain on %s is reported exactly if it drops the responses',
    { concurrent: false },
    async (name, target, isDropped) => {
      const { agent, engine } = host(name);
      const lookup = ['exec', `box-${name}`, 'nslookup', '-type=a', '-timeout=2', '-retry=1', `${target}.`];
      const why = ['why', target, '--from', `box-${name}`];
      await agent.host.run(['nft', HARDENED_OUTPUT]);

      if (isDropped) {
        const { fix } = await agent.reports('names-unavailable', /policy drop.*DNS responses/);
        await expect(engine.docker(lookup)).rejects.toThrow();
        await agent.prints(why, 'udp sport 53');
        expect((await readOnce(agent.doctor())).problems).toContain('D24 names-unavailable');
        await agent.host.run(['sh', '-c', /"(nft .*?)"/.exec(fix)?.[1] ?? 'false']);
      } else {
        // This makes the agent read the rules.
        await agent.json(['status', '--wait', 'healthy', '--timeout', '60s']);
      }

      await agent.reportsNo('names-unavailable');
      await becomes('the lookup', () => engine.docker(lookup), containing(host(target.slice(-1)).address));
      await agent.host.run(['nft', 'delete table inet hardened']);
    },
  );

  test.each([
    ['gives empty responses', 'empty.example', RESOLVER, 'NOERROR without records', true],
    ['does not respond', 'silent.example', RESOLVER, 'does not respond', true],
    // Host c runs no resolver.
    ['is unreachable', 'lan.example', '10.99.1.13', 'is unreachable', false],
  ] as const)(
    'if the resolver %s for a search domain, status and why agree with musl and glibc, and their advice works',
    { concurrent: false },
    async (_, domain, resolver, words, glibcResolves) => {
      const { agent, engine } = host('a');
      const isAffected = network === 'docker0';
      const asAlpine = '--volume=/etc/debian_version:/etc/alpine-release:ro';
      const start = (name: string, ...options: readonly string[]) =>
        engine.runContainer(name, [...onNetwork, ...volumes, ...options]);
      const resolves = async (name: string, program: string): Promise<boolean> =>
        (await engine.docker(['exec', name, 'sh', '-c', `${program} box-b || true`])).includes(
          host('b').address,
        );
      const warnings = async () =>
        (await agent.status()).problems.filter(({ code }) => code === 'names-search-fails');

      // A resolver whose ICMP errors are over the kernel's rate limit looks like one that does not respond.
      await host('c').agent.host.sysctl('net.ipv4.icmp_ratelimit', 0);
      agent.host.resolvConf(`nameserver ${resolver}\nsearch ${domain}\n`);
      await Promise.all([start('alpine', asAlpine), start('debian')]);
      const found = await Promise.all([resolves('alpine', '/musl'), resolves('debian', 'getent ahostsv4')]);
      expect(found).toEqual(isAffected ? [false, glibcResolves] : [true, true]);
      for (const [place, client] of ['alpine', 'debian'].entries()) {
        const verdict = found[place] ? 'works' : 'name-unresolved';
        const advice = found[place] ? `.*Recreate ${client} with --dns-search` : '';
        const reason = isAffected ? `.*${domain}.*${words}${advice}` : '';
        await whySays(agent, `box-b --from ${client}`, new RegExp(`^${verdict}${reason}`, 's'));
        await whySays(agent, `box-b.tsflannel.internal --from ${client}`, /^works(?!.*search)/s);
      }
      await becomes(
        'the warnings',
        warnings,
        isAffected ? [{ text: containing(words), fix: containing('--dns-search=. ') }] : [],
      );

      await engine.docker(['rm', '--force', 'alpine', 'debian']);
      await start('alpine', asAlpine, '--dns-search=.');
      expect(await resolves('alpine', '/musl')).toBe(true);
      await whySays(agent, 'box-b --from alpine', /^works(?!.*search)/s);
      await engine.docker(['rm', '--force', 'alpine']);
      agent.host.resolvConf(`nameserver ${RESOLVER}\n`);
      await becomes('the warnings', warnings, []);
    },
  );

  test('a DNS record is removed with its container', { concurrent: false }, async () => {
    await host('b').engine.docker(['rm', '--force', 'box-b']);
    expect(await exec('a', '/musl box-c; ! /musl box-b')).toBe(`${host('c').address}\n`);
  });
});
