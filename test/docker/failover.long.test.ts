/**
 * Follows docs/guides/failover.md with real Traefik and keepalived, and then causes the events that it lists.
 * Only in the long run.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { bootDockerHost } from '../support/docker/booted-host.ts';
import { COMPOSE } from '../support/docker/compose.ts';
import type { DebianRoot } from '../support/docker/debian-root.ts';
import { TRAEFIK } from '../support/docker/discovery.ts';
import { passes } from '../support/eventually.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { runbook, runbookTitles } from '../support/manual/runbook.ts';
import { repository } from '../support/repository.ts';

const FLOATING = '10.99.1.100';
const KEEPALIVED = '/var/cache/tsflannel-keepalived/bookworm';

const guide = (name: string): string => readFileSync(join(repository, 'docs/guides', name), 'utf8');
const GUIDE = guide('failover.md').replaceAll('10.0.0.100', FLOATING);
const TRAEFIK_YAML = /```yaml\n(.*?)```/s.exec(guide('proxies.md'))?.[1] ?? '';

/** Stands in for `apt-get install`, because the lab has no mirror. */
const INSTALL = `tar -cC ${KEEPALIVED} . | tar -xC / --skip-old-files --keep-directory-symlink; systemctl daemon-reload`;

/** Builds Traefik's image, and runs a replica that responds with its host and the client's address. */
async function prepare(root: DebianRoot): Promise<void> {
  await root.run(['tee', '/srv/traefik.yaml'], { input: TRAEFIK_YAML });
  await root.shell(`
    mkdir -p /usr/local/lib/docker/cli-plugins /srv/image/cgi-bin
    ln -sf ${COMPOSE} /usr/local/lib/docker/cli-plugins
    cd /srv/image
    cp /bin/busybox ${TRAEFIK} .
    for library in $(ldd /bin/sh | grep -o '/[^ ]*'); do cp --parents $library .; done
    printf '#!/busybox sh\\necho; echo ${root.host.name} $HTTP_X_FORWARDED_FOR' | install /dev/stdin cgi-bin/index.cgi
    tar -c . | docker import --change 'ENTRYPOINT ["/traefik"]' - traefik:3
    docker run --detach --restart always --network shop --label traefik.enable=true \\
      --label 'traefik.http.routers.shop.rule=Host("shop.example.org")' \\
      --label traefik.http.services.shop.loadbalancer.server.port=8000 \\
      --entrypoint /busybox traefik:3 httpd -f -p 8000`);
}

describe('two proxies behind a floating address', { timeout: 600_000 }, () => {
  let a: DebianRoot;
  let b: DebianRoot;
  let client: DebianRoot;

  useLab(async (lab) => {
    const lan = await lab.l2('lan');
    await lan.ip(`address add 10.99.1.1/24 dev ${lan.bridge}`);
    a = await bootDockerHost(lab, lan, 'host-a', '10.99.1.11');
    b = await bootDockerHost(lab, lan, 'host-b', '10.99.1.12');
    client = await bootDockerHost(lab, lan, 'host-c', '10.99.1.13');
  });

  const hasAddress = async (root: DebianRoot): Promise<boolean> =>
    (await root.shell('ip -brief address show eth0')).includes(FLOATING);

  async function roles(): Promise<{ active: DebianRoot; standby: DebianRoot }> {
    await passes('one host has the address', async () =>
      expect(await hasAddress(a)).not.toBe(await hasAddress(b)),
    );
    return (await hasAddress(a)) ? { active: a, standby: b } : { active: b, standby: a };
  }

  /** Waits until ten requests in a row reach exactly these hosts' replicas, with the client's own address. */
  function servedBy(...roots: readonly DebianRoot[]): Promise<void> {
    const curl = `curl -fsS --fail-early --max-time 2 -H 'Host: shop.example.org' 'http://${FLOATING}/?[1-10]'`;
    const expected = new Set(roots.map(({ host }) => `${host.name} ${client.host.address}`));
    return passes('the floating address leads to the replicas', async () =>
      expect(new Set((await client.shell(curl)).trim().split('\n'))).toEqual(expected),
    );
  }

  test("the guide's commands lead to both replicas, which see the client's address", async () => {
    const token = /tsf1\.\S+/.exec(await a.shell('tsflannel init --docker'))?.[0];
    for (const root of [b, client]) await root.shell(`tsflannel join ${token} ${a.host.address} --docker`);
    await a.shell('tsflannel network create shop --share-labels traefik --timeout 60s');
    await Promise.all([a, b].map(prepare));
    for (const { host, script } of runbookTitles(GUIDE).flatMap((title) => runbook(title, GUIDE))) {
      const typed = `cd /srv\n${script.replace(/^apt-get install.*/, INSTALL)}`;
      if (host === 'host-c') await passes(script, () => client.shell(typed));
      else await (host === 'host-a' ? a : b).shell(typed);
    }
    await servedBy(a, b);
  });

  test('an agent that restarts does not take the floating address for its own', async () => {
    const { active } = await roles();
    await active.shell('systemctl restart tsflannel');
    await passes('all hosts vote', async () =>
      expect(await active.shell('tsflannel status')).toContain('1 may fail'),
    );
    expect(await client.shell('tsflannel members; ip route')).not.toContain(FLOATING);
    await servedBy(a, b);
  });

  test('the address moves when its host loses power, and stays when that host returns', async () => {
    const { active, standby } = await roles();
    await active.cutPower();
    // The lab keeps the uplink's addresses, and a real host does not.
    await active.host.configure([`address del ${FLOATING}/32 dev eth0`]);
    await servedBy(standby);
    await active.boot();
    await servedBy(a, b);
    await passes('keepalived is ready to take over', async () =>
      expect(await active.shell('journalctl --unit keepalived --lines 1')).toContain('BACKUP STATE'),
    );
    expect([await hasAddress(active), await hasAddress(standby)]).toEqual([false, true]);
  });

  test('the address moves when its proxy stops', async () => {
    const { active, standby } = await roles();
    await active.shell('docker stop traefik-traefik-1');
    await servedBy(a, b);
    expect([await hasAddress(active), await hasAddress(standby)]).toEqual([false, true]);
  });
});
