/** Compares the drop-ins with their golden files. Earlier releases and deploy/debian/postrm read these files too. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { BootFilters } from '../../../../../src/dataplane/firewall/standby/boot-filters.ts';
import { toCidr } from '../../../../../src/lib/net/cidr.ts';
import type { Table } from '../../../../../src/linux/firewall/nft/nft-description.ts';
import { PODMAN } from '../../../../../src/runtime/podman.ts';
import { DOCKER } from '../../../../../src/runtime/runtimes.ts';
import { FileTree } from '../../../../support/file-tree.ts';
import { expectGolden } from '../../../../support/golden.ts';

/** Stands for the tables of restricted networks and projects, which test/unit/rulesets records. */
const RESTRICTING: Table = {
  family: 'ip',
  sets: [{ name: 'tsf-bridges', declaration: ['typeof iifname : verdict'], elements: ['"br-1" : drop'] }],
  chains: [{ name: 'tsf-confined', rules: ['iifname vmap @tsf-bridges'] }],
};
const SUBNET = { network: toCidr('fd05::/48'), subnet: toCidr('fd05:0:0:1::/64'), bridges: ['docker0'] };
const DEPARTURES = {
  ranges: [toCidr('10.5.0.0/16'), SUBNET.network],
  bridges: { names: ['docker0', 'tsfl0'], prefixes: ['br-'], exceptions: ['br-lan'] },
} as const;

test.each([DOCKER, PODMAN])('the drop-ins of $bootUnit are those of the golden file', async (runtime) => {
  const { root } = new FileTree({ 'usr/lib/systemd/system/docker.service': '[Service]\n' });
  const filters = new BootFilters(root, runtime);
  await filters.sync('ingress', ['tsfl0', 'docker0']);
  await filters.sync('subnet', [SUBNET]);
  await filters.sync('bridge', { vxlan: { port: 8472, vni: 1 } });
  await filters.sync('restrictions', [RESTRICTING]);
  await filters.sync('egress', [RESTRICTING]);
  await filters.sync('departure', DEPARTURES);

  const units = join(root, 'etc/systemd/system');
  expect(readdirSync(units)).toEqual([`${runtime.bootUnit}.d`]);
  const directory = join(units, `${runtime.bootUnit}.d`);
  const files = readdirSync(directory).sort();
  const text = files.map((file) => `==> ${file}\n${readFileSync(join(directory, file), 'utf8')}`).join('\n');
  expectGolden(text, join(import.meta.dirname, `golden/${runtime.bootUnit}.txt`));
});
