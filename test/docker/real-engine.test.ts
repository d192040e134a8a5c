/**
 * Our firewall beside Debian's engines, started as users start them, with --bip and --mtu. Host a has the engine, and host
 * b a plain container, so traffic between the two passes Docker's rules in both directions.
 */
import { describe, expect, test } from 'vitest';
import type { Outcome } from '../../src/linux/firewall/outcome.ts';
import { type DockerContainer, ENGINES, type Engine, startEngine } from '../support/docker/docker-engine.ts';
import type { Container, Host } from '../support/lab/lab.ts';
import {
  allowing,
  firewallOn,
  labConfig,
  MEMBERS,
  plainContainer,
  twoHosts,
} from '../support/lab/lab-firewall.ts';
import { ping, traceroute } from '../support/lab/probes.ts';
import { isBlocked, listen, PORT, seenAs } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';

const LONG = process.env['TSFLANNEL_TEST_LONG'] === '1';
/** The container port that the host publishes as PUBLISHED. Engines before 28 also let anybody route to WEB_PORT. */
const WEB_PORT = 80;
const PUBLISHED = 18_080;

/** `engineMasq` is dockerd's --ip-masq, which is on by default. `ipMasq` is ours, which is off by default. */
const VARIANTS = [
  { name: 'engine first, --ip-masq at its defaults', first: 'engine', engineMasq: true, ipMasq: false },
  { name: 'agent first, masquerade by us', first: 'agent', engineMasq: false, ipMasq: true },
  { name: 'agent first, masquerade by nobody', first: 'agent', engineMasq: false, ipMasq: false },
  { name: 'agent first, --ip-masq at its defaults', first: 'agent', engineMasq: true, ipMasq: false },
  { name: 'engine first, masquerade by both', first: 'engine', engineMasq: true, ipMasq: true },
] as const;

/** One variant each for the oldest and the newest engine; in the long run all variants for all engines. */
const RUNS = ENGINES.flatMap((which, index) =>
  VARIANTS.filter((_, each) => LONG || (each === index && which.release !== 'trixie')).map((variant) => ({
    which,
    ...variant,
  })),
);

describe.concurrent.each(RUNS)('Docker $which.version, $name', ({ which, first, engineMasq, ipMasq }) => {
  let a: Host;
  let b: Host;
  let externalHost: Host;
  let engine: Engine;
  let box: DockerContainer;
  let remote: Container;

  useLab(async (lab) => {
    ({ a, b, externalHost } = await twoHosts(lab));
    remote = await plainContainer(lab, b, 2);
    await firewallOn(b).firewall.apply(labConfig('10.5.2.0/24', MEMBERS));
    if (first === 'agent') await apply();
    await startDocker();
    // From 28 on the engine adds drops to the table raw once it has a container, which makes an agent apply again.
    await apply();
  });

  /** Applies our rules on host a, and resolves to whether any had to be changed. */
  const apply = (): Promise<Outcome> =>
    firewallOn(a).firewall.apply(labConfig('10.5.1.0/24', MEMBERS, { ipMasq }));

  async function startDocker(): Promise<void> {
    const flags = ['--bip=10.5.1.1/24', '--mtu=1500', `--ip-masq=${engineMasq}`];
    engine = await startEngine(a.netns, a.directory, flags, which);
    box = await engine.runContainer('box', ['-p', `${PUBLISHED}:${WEB_PORT}`]);
    await listen(box.namespace, [PORT, WEB_PORT]);
  }

  async function expectContainersTalk(): Promise<void> {
    expect(await seenAs(box.namespace, remote.address)).toBe(box.address);
    expect(await seenAs(remote, box.address)).toBe(remote.address);
    expect(await seenAs(a, remote.address)).toBe('10.5.1.0');
    expect(await seenAs(b, box.address)).toBe('10.5.2.0');
  }

  test('containers and hosts reach an unpublished port, with their own address', {
    concurrent: false,
  }, async () => {
    expect(box.address).toBe('10.5.1.2');
    await expectContainersTalk();
    expect(await ping(remote, box.address)).toMatchObject({ received: 1, ttl: 62 });
  });

  test("traceroute shows the container's gateway, the remote host and the remote container", {
    concurrent: false,
  }, async () => {
    const [gateway, host, ...rest] = await traceroute(box.namespace, remote.address);
    expect([gateway, ...rest]).toEqual(['10.5.1.1', remote.address]);
    expect([b.address, '10.5.2.0']).toContain(host);
  });

  test('an external host reaches only published ports', { concurrent: false }, async () => {
    expect(await isBlocked(externalHost, box.address)).toBe(true);
    expect(await seenAs(externalHost, a.address, PUBLISHED)).toBe(externalHost.address);
    await seenAs(remote, a.address, PUBLISHED);
  });

  test('an allowed source reaches an unpublished port, until its range is removed', {
    concurrent: false,
  }, async () => {
    await firewallOn(a).firewall.apply(
      allowing(labConfig('10.5.1.0/24', MEMBERS, { ipMasq }), externalHost.address),
    );
    expect(await seenAs(externalHost, box.address)).toBe(externalHost.address);
    await apply();
    expect(await isBlocked(externalHost, box.address)).toBe(true);
  });

  test('a container reaches itself and its neighbours, also by the published port', {
    concurrent: false,
  }, async () => {
    const neighbour = await engine.runContainer('neighbour');
    expect(await seenAs(neighbour.namespace, box.address)).toBe(neighbour.address);
    for (const { namespace } of [neighbour, box]) await seenAs(namespace, a.address, PUBLISHED);
  });

  test("external hosts see the host's address with masquerading, and the container's without", {
    concurrent: false,
  }, async () => {
    // Without our rules, an engine from 28 on that does not masquerade would drop the answers.
    expect(await seenAs(box.namespace, externalHost.address)).toBe(
      engineMasq || ipMasq ? a.address : box.address,
    );
  });

  test('a container on a network of its own reaches the LAN, but no remote container', {
    concurrent: false,
  }, async () => {
    await engine.docker(['network', 'create', '--subnet', '172.30.0.0/24', 'other']);
    const other = await engine.runContainer('other', ['--network', 'other']);
    expect(await seenAs(other.namespace, externalHost.address)).toBe(a.address);
    expect(await isBlocked(other.namespace, remote.address)).toBe(true);
    expect(await apply()).toBe('unchanged');
    await externalHost.ip(`route add 172.30.0.0/24 via ${a.address}`);
    await listen(other.namespace);
    expect(await isBlocked(externalHost, other.address)).toBe(true);
  });

  test('everything still works after a Docker restart, and the agent has nothing to repair', {
    concurrent: false,
  }, async () => {
    await engine.stop();
    await startDocker();
    expect(await apply()).toBe('unchanged');
    await expectContainersTalk();
    expect(await isBlocked(externalHost, box.address)).toBe(true);
  });

  test('Docker keeps its own rules after tsflannel is removed', { concurrent: false }, async () => {
    await firewallOn(a).firewall.remove();
    const rules = await a.run(['iptables-save', '-t', 'filter']);
    expect(rules).not.toContain('TSFLANNEL');
    expect(rules).toContain('-A FORWARD -j DOCKER-USER');
    expect(rules).toContain(':FORWARD DROP');
    expect(await a.run(['nft', 'list', 'tables'])).not.toContain('tsflannel');
    expect(await seenAs(externalHost, a.address, PUBLISHED)).toBe(externalHost.address);
    expect(await isBlocked(remote, box.address)).toBe(true);
    await apply();
  });

  test('container connectivity recovers after iptables -F and after nft flush ruleset', {
    concurrent: false,
  }, async () => {
    await a.run(['iptables', '-F']);
    expect(await apply()).toBe('updated');
    await expectContainersTalk();
    expect(await isBlocked(externalHost, box.address)).toBe(true);
    await a.run(['nft', 'flush', 'ruleset']);
    expect(await apply()).toBe('updated');
    await expectContainersTalk();
    // Docker's own protection is gone until its restart. Ours is back, if it was we who turned forwarding on.
    if (first === 'agent') expect(await isBlocked(externalHost, box.address)).toBe(true);
  });
});
