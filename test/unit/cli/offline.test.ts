/** The commands that need no agent, and what the others say without one. */
import { mkdirSync } from 'node:fs';
import { relative } from 'node:path';
import { describe, expect, test } from 'vitest';
import { nodeDirectory } from '../../../src/cluster/state/leases/node-record.ts';
import { writeAgentOptions } from '../../../src/config/agent-options.ts';
import { useFakeHost } from '../../support/cli-harness.ts';

const { file, json, path, refusal, run, text } = useFakeHost();

describe('config validate', () => {
  test("prints the normalised configuration in flannel's keys", async () => {
    const config = file(
      'net.json',
      '{"network": "10.2.7.9/16", "SubnetLen": 24, "Backend": {"Type": "VXLAN"}}',
    );
    const { code, stdout, stderr } = await run(['config', 'validate', config, '--json']);
    expect([code, stderr]).toEqual([0, '']);
    expect(stdout).toBe(`{
  "EnableIPv4": true,
  "EnableIPv6": false,
  "EnableNFTables": false,
  "Network": "10.2.0.0/16",
  "SubnetLen": 24,
  "SubnetMin": "10.2.1.0",
  "SubnetMax": "10.2.255.0",
  "Backend": {
    "Type": "vxlan",
    "VNI": 1,
    "Port": 8472,
    "MTU": 0,
    "GBP": false,
    "Learning": false,
    "DirectRouting": false
  }
}
`);
    expect(await text(['config', 'validate', config])).toBe(stdout);
  });

  test.each([
    ['{"Network":"10.2.0.0/16","Backend":{"Type":"udp"}}', "flannel's backend udp is not supported"],
    ['{}', 'please define a correct Network parameter in the flannel config'],
    ['{"Network":"10.2.0.0/16","SubnetLen":31}', 'SubnetLen must be less than /31'],
    ['{', 'the network configuration is not valid JSON'],
    ['{\n  "Network": "10.2.0.0/16",\n}', 'not valid JSON: trailing comma before line 3, column 1'],
    ['{\n  "Network": "10.2.0.0/16"\n  "SubnetLen": 24\n}', ' at line 3, column 3'],
  ])("%s fails with exit 2 and flannel's error message", async (content, words) => {
    expect(await refusal(['config', 'validate', file('net.json', content)])).toMatchObject({
      code: 'invalid-config',
      exitCode: 2,
      text: expect.stringContaining(words),
    });
  });

  test('names an ignored key and suggests the intended one', async () => {
    const result = await run([
      'config',
      'validate',
      file('net.json', '{"Network":"10.2.0.0/16","SubnetLength":25}'),
    ]);
    expect([result.code, result.stderr]).toEqual([
      0,
      'The key "SubnetLength" is ignored: did you mean "SubnetLen"?\n',
    ]);
  });

  test('reads files with CRLF, a byte order mark, or UTF-16 encoding', async () => {
    const content = '{\r\n  "Network": "10.2.0.0/16"\r\n}\r\n';
    const { stdout } = await run(['config', 'validate', file('net.json', content)]);
    for (const bytes of [`\ufeff${content}`, Buffer.from(`\ufeff${content}`, 'utf16le')])
      expect(await run(['config', 'validate', file('net.json', bytes)])).toEqual({
        code: 0,
        stderr: '',
        stdout,
      });
  });

  test('rejects an unreadable or endless file', async () => {
    for (const [unreadable, reason] of [
      [path('missing'), 'the file does not exist'],
      [path(), 'illegal operation on a directory'],
      ['/dev/zero', 'longer than'],
    ] as const) {
      const said = expect.stringContaining(`Cannot read ${unreadable}: ${reason}`);
      expect(await refusal(['config', 'validate', unreadable])).toMatchObject({
        code: 'unreadable-input',
        exitCode: 2,
        text: said,
      });
    }
  });
});

const SUBNET_ENV = `FLANNEL_NETWORK=10.2.0.0/16
FLANNEL_SUBNET=10.2.21.1/24
FLANNEL_MTU=1450
FLANNEL_IPMASQ=false
`;

describe('docker-opts', () => {
  test('prints arguments by default, and JSON with --json', async () => {
    file('subnet.env', SUBNET_ENV);
    expect(await run('docker-opts')).toMatchObject({
      code: 0,
      stdout: '--bip=10.2.21.1/24 --mtu=1450 --ip-masq=true\n',
    });
    expect(await json('docker-opts')).toEqual({ bip: '10.2.21.1/24', bip6: null, mtu: 1450, ipMasq: true });
  });

  test('prints the env format exactly as mk-docker-opts.sh does', async () => {
    file('subnet.env', SUBNET_ENV.replace('false', 'true'));
    expect(await text('docker-opts --format env')).toBe(`DOCKER_OPT_BIP="--bip=10.2.21.1/24"
DOCKER_OPT_IPMASQ="--ip-masq=false"
DOCKER_OPT_MTU="--mtu=1450"
DOCKER_OPTS=" --bip=10.2.21.1/24 --ip-masq=false --mtu=1450"
`);
  });

  const noVariable = { environment: { TSFLANNEL_SUBNET_FILE: '' } };
  async function storeSubnetFile(subnetFile: string): Promise<void> {
    mkdirSync(path('data'));
    await writeAgentOptions(path('data', 'agent.json'), { 'subnet-file': [subnetFile] });
  }

  test('finds the subnet file by flag, then environment, then stored option', async () => {
    const withMtu = (name: string, mtu: string): string => file(name, SUBNET_ENV.replace('1450', mtu));
    withMtu('subnet.env', '1002');
    await storeSubnetFile(withMtu('stored', '1003'));
    expect(await text(['docker-opts', '--subnet-file', withMtu('flag', '1001')])).toContain('--mtu=1001');
    expect(await text('docker-opts')).toContain('--mtu=1002');
    expect(await text('docker-opts', noVariable)).toContain('--mtu=1003');
  });

  test('uses the copy in the data directory after a boot without an agent', async () => {
    await storeSubnetFile(path('missing'));
    file('data/subnet.env', SUBNET_ENV);
    expect(await text('docker-opts', noVariable)).toBe('--bip=10.2.21.1/24 --mtu=1450 --ip-masq=true\n');
  });

  test.each([
    ['a missing subnet file', undefined, 'does not exist'],
    ['an empty subnet file', '', 'has no FLANNEL_SUBNET'],
    ['an empty subnet', SUBNET_ENV.replace('10.2.21.1/24', ''), 'has no FLANNEL_SUBNET'],
    ['a missing MTU', SUBNET_ENV.replace(/FLANNEL_MTU.*\n/, ''), 'has no FLANNEL_MTU'],
    ['an invalid IPMASQ', SUBNET_ENV.replace('false', 'maybe'), 'Invalid value of FLANNEL_IPMASQ: maybe'],
  ])('exits 1 and prints no options for %s', async (_, content, reason) => {
    if (content !== undefined) file('subnet.env', content);
    const { code, stdout, stderr } = await run('docker-opts');
    expect([code, stdout]).toEqual([1, '']);
    expect(stderr).toContain(reason);
  });
});

describe('status --wait without an agent', () => {
  test('for lease succeeds if subnet.env exists', async () => {
    const subnetFile = file('subnet.env', SUBNET_ENV);
    const stdout = `lease 10.2.21.0/24 (from ${subnetFile}; no agent is running)\n`;
    expect(await run('status --wait lease')).toMatchObject({ code: 0, stdout });
    expect(await text(['status', '--wait', 'lease', '--subnet-file', relative('', subnetFile)])).toBe(stdout);
    expect(await json('status --wait lease')).toEqual({
      lease: { subnet: '10.2.21.0/24', ipv6Subnet: null, mtu: 1450, expiresAt: null },
    });
  });

  test('for lease also succeeds in an IPv6-only network', async () => {
    file('subnet.env', 'FLANNEL_IPV6_SUBNET=fd00:0:0:5::1/64\nFLANNEL_MTU=1430\n');
    const lease = { subnet: null, ipv6Subnet: 'fd00:0:0:5::/64', mtu: 1430, expiresAt: null };
    expect(await json('status --wait lease --timeout 10ms')).toEqual({ lease });
  });

  test('for lease waits for subnet.env to appear', async () => {
    const waiting = run('status --wait lease');
    file('subnet.env', SUBNET_ENV);
    expect((await waiting).code).toBe(0);
  });

  test.each(['lease', 'ready', 'quorum', 'direct'])('for %s exits 5 on timeout', async (target) => {
    expect(await run(`status --wait ${target} --timeout 10ms`)).toMatchObject({ code: 5, stdout: '' });
  });
});

describe('without an agent', () => {
  test.each([
    'status',
    'members',
    'leases',
    'routes',
    'paths',
    'config get',
    'token create',
    'token list',
    'token revoke x',
    'member promote x',
    'member demote x',
    'member remove x',
    'member transfer-leader',
    'member drain',
    'member resume',
    'leave',
  ])('%s exits 5 and names the socket that it tried', async (command) => {
    const said = expect.stringContaining(path('run', 'agent.sock'));
    expect(await refusal(command)).toMatchObject({ code: 'agent-not-running', exitCode: 5, text: said });
  });

  test('a host that is no member is told init or join, and not to start the service', async () => {
    const { code, stderr } = await run(['status', '--data-dir', path('new')]);
    expect(code).toBe(5);
    expect(stderr).toMatch(/not in a cluster.*\n {2}tsflannel init --detach\n.*tsflannel join/s);
    expect(stderr).not.toContain('systemctl');
  });

  test('status advises kubectl on a Kubernetes node, also before the node has reached its API server', async () => {
    expect((await refusal('status')).fix).not.toContain('kubectl');
    mkdirSync(nodeDirectory(path('run')), { recursive: true });
    const onNode = await refusal('status');
    expect(onNode).toMatchObject({ code: 'agent-not-running', exitCode: 5 });
    expect(onNode.fix).toContain('kubectl logs');
    expect(onNode.fix).not.toContain('systemctl');
  });

  test('stack traces are shown only with --log-level debug', async () => {
    expect((await run('status')).stderr).not.toContain('    at ');
    const { stdout, stderr } = await run('status --log-level debug --json');
    expect(stderr).toContain('    at ');
    expect(JSON.parse(stdout).error.code).toBe('agent-not-running');
  });
});
