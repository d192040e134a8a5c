import { chmodSync } from 'node:fs';
import { expect, test } from 'vitest';
import { dropInWarnings, requireFittingSettings } from '../../../src/cli/docker/drop-in-checks.ts';
import { toIp } from '../../../src/lib/net/ip.ts';
import { DockerUnit } from '../../../src/runtime/startup/docker-unit.ts';
import { FileTree } from '../../support/file-tree.ts';
import { IPV4_OPTIONS, SETTING_CASES } from '../../support/samples/daemon-settings.ts';

function unitWith(json: string, flags = '', version = '29.1.0'): DockerUnit {
  const tree = new FileTree({
    'lib/systemd/system/docker.service':
      '[Service]\nEnvironmentFile=-/etc/default/docker\nExecStart=dockerd $DOCKER_OPTS\n',
    'etc/default/docker': `DOCKER_OPTS="${flags}"\n`,
    'etc/docker/daemon.json': json,
    'etc/docker/other.json': '{"bridge": "br0"}',
    'usr/bin/dockerd': `#!/bin/sh\necho Docker version ${version}, build 1\n`,
  });
  chmodSync(tree.path('usr/bin/dockerd'), 0o755);
  return new DockerUnit(tree.root);
}

/** The exit code and the message. */
const outcome = (...given: Parameters<typeof requireFittingSettings>): Promise<string> =>
  requireFittingSettings(...given).then(
    () => 'accepted',
    ({ refusal }) => `${refusal.exitCode} ${refusal.text} ${refusal.fix}`,
  );

test.each(SETTING_CASES)(
  'only a key that stops Docker or containers is refused: $json',
  async ({ json, options, refused }) => {
    expect(await outcome(unitWith(json), options, [])).toMatch(
      refused ? new RegExp(`^7 .* (Remove|address in) "${refused}"(, then| to)`) : 'accepted',
    );
  },
);

test.each([
  ['{"bip": "10.0.0.1/24", "mtu": 1400}', '', 'Remove "bip", "mtu"'],
  ['\ufeff{\r\n\t"mtu": null\r\n}\r\n', '', 'Remove "mtu"'],
  ['{"hosts": ["fd://", "tcp://172.17.0.1:2375"]}', '', '"hosts" to 127.0.0.1'],
  ['{"bip"', '', 'not valid JSON'],
  ['[]', '', 'accepted'],
  ['', '', 'accepted'],
  ['{}', '--mtu=1400 --bip 10.9.0.1/24', 'accepted'],
  ['{}', '-b br0', "-b in Docker's unit"],
  ['{"mtu": 1400}', '--config-file /etc/docker/other.json', 'drop-in: "bridge" in /etc/docker/other.json'],
])('daemon.json %j with the options %j: %s', async (json, flags, said) => {
  expect(await outcome(unitWith(json, flags), IPV4_OPTIONS, [])).toContain(said);
});

test('a host without daemon.json is accepted', async () => {
  expect(await outcome(new DockerUnit(new FileTree().root), IPV4_OPTIONS, [])).toBe('accepted');
});

test('an old fixed-cidr is accepted before Docker 28', async () => {
  const on = (version: string) =>
    outcome(unitWith('{"fixed-cidr": "172.17.5.0/24"}', '', version), IPV4_OPTIONS, []);
  expect(await on('27.5.1')).toBe('accepted');
  expect(await on('28.0.0')).toContain('Containers would not start');
});

test.each([
  ['172.26.0.1', 'docker0', '"ip" to 127.0.0.1'],
  ['172.17.0.1', 'br-1', 'accepted'],
])('publishing on %s, which %s has: %s', async (ip, iface, said) => {
  const address = { iface, ip: toIp(ip), prefixLength: 16, scope: 'global' } as const;
  expect(await outcome(unitWith(JSON.stringify({ ip })), IPV4_OPTIONS, [address])).toContain(said);
});

test.each([
  ['{"icc": false}', '', ['docker-icc-overridden']],
  ['{}', '--icc=false', ['docker-icc-overridden']],
  ['{"dns": ["172.17.0.1"]}', '', ['docker-settings-conflict']],
  ['{"icc": true}', '', []],
])('daemon.json %j with the options %j gets the warnings %j', async (json, flags, codes) => {
  const warnings = await dropInWarnings(unitWith(json, flags), IPV4_OPTIONS, [], {
    iptablesForwardRules: true,
  });
  expect(warnings.map(({ code }) => code)).toEqual(codes);
});

const MARK = '"bridge-accept-fwmark": "0x40000000/0x40000000"';
const ROUTING = '"allow-direct-routing": true';

test.each([
  ['{"firewall-backend": "nftables"}', '', undefined, `${MARK} and ${ROUTING}`],
  ['{}', '', 'nftables', `${MARK} and ${ROUTING}`],
  [`{${MARK}}`, '--firewall-backend=nftables', 'iptables', ROUTING],
  ['{}', '--allow-direct-routing --debug', 'nftables', MARK],
  [`{${MARK}, ${ROUTING}}`, '', 'nftables', undefined],
  ['{"firewall-backend": "iptables"}', '', 'nftables', undefined],
  ['{}', '', 'iptables', undefined],
] as const)(
  'daemon.json %s with the options %j and the running backend %s lacks %s',
  async (json, flags, backend, lacks) => {
    const unit = unitWith(json, flags);
    const [warning] = await dropInWarnings(unit, IPV4_OPTIONS, [], { iptablesForwardRules: true }, backend);
    expect(/^Set (.*) in \S+ and restart Docker.*127\.0\.0\.1/.exec(warning?.fix ?? '')?.[1]).toBe(lacks);
  },
);

test('icc=false gets no warning with --iptables-forward-rules=false', async () => {
  const unit = unitWith('{"icc": false}');
  expect(await dropInWarnings(unit, IPV4_OPTIONS, [], { iptablesForwardRules: false })).toEqual([]);
});
