/** The boot filter on a real kernel: Docker's open network `tsflannel` on a host that has booted without an agent. */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { beforeEach, expect, test } from 'vitest';
import { BootFilters } from '../../../src/dataplane/firewall/standby/boot-filters.ts';
import type { Container, Host } from '../../support/lab/lab.ts';
import { twoHosts } from '../../support/lab/lab-firewall.ts';
import { isBlocked, listen, PORT, seenAs } from '../../support/lab/sockets.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { execArguments, parseUnit } from '../../support/unit-file.ts';

let host: Host;
let externalHost: Host;
let box: Container;
let filters: BootFilters;

useLab(async (lab) => {
  ({ a: host, externalHost } = await twoHosts(lab));
  box = await lab.container('box', host, { address: '10.5.1.2/24', gateway: '10.5.1.1/24', bridge: 'tsfl0' });
  await host.sysctl('net.ipv4.ip_forward', 1);
  await listen(box);
  mkdirSync(join(host.directory, 'etc/systemd/system'), { recursive: true });
  writeFileSync(join(host.directory, 'etc/systemd/system/docker.service'), '[Service]\n');
  filters = new BootFilters(host.directory);
  await filters.sync('ingress', ['tsfl0']);
});
beforeEach(async () => {
  await host.run(['nft', 'flush', 'ruleset']);
});

/** Runs the drop-in's ExecStartPre, as systemd does before it starts Docker. */
async function dockerStarts(): Promise<void> {
  const unit = parseUnit(readFileSync(filters.path('ingress'), 'utf8'));
  for (const { key, value } of unit.filter((setting) => setting.key === 'ExecStartPre')) {
    expect([key, value[0]]).toEqual(['ExecStartPre', '-']);
    await host.run(execArguments(value.slice(1)));
  }
}

test('the boot filter blocks external hosts, but allows published ports and outbound traffic', async () => {
  expect(await seenAs(externalHost, box.address)).toBe(externalHost.address);
  await dockerStarts();
  expect(await isBlocked(externalHost, box.address)).toBe(true);
  const publish = `table ip docker { chain prerouting { type nat hook prerouting priority dstnat;
    ip daddr ${host.address} tcp dport 80 dnat to ${box.address}:${PORT}; }; }`;
  await host.run(['nft', '-f', '-'], { input: publish });
  expect(await seenAs(externalHost, host.address, 80)).toBe(externalHost.address);
  expect(await seenAs(box, externalHost.address)).toBe(box.address);
});

test('the boot filter leaves the table of a running agent unchanged', async () => {
  await host.run(['nft', 'add', 'table', 'ip', 'tsflannel']);
  await dockerStarts();
  expect(await host.run(['nft', 'list', 'ruleset'])).toBe('table ip tsflannel {\n}\n');
});

test('the boot filter is removed with its directory', async () => {
  await filters.sync('ingress', null);
  expect(existsSync(dirname(filters.path('ingress')))).toBe(false);
  await filters.sync('ingress', ['tsfl0']);
});
