import { expect, it } from 'vitest';
import {
  type DockerOptions,
  dockerOptions,
  formatArgs,
  formatEnv,
  formatJson,
} from '../../../../src/runtime/startup/options.ts';
import { parseEnvFile } from '../../../../src/runtime/startup/subnet-file.ts';

function options(text: string): DockerOptions {
  const result = dockerOptions(parseEnvFile(text));
  if (!result.ok) throw new Error(result.refusal.text);
  return result.options;
}

const FILE =
  'FLANNEL_NETWORK=10.2.0.0/16\nFLANNEL_SUBNET=10.2.21.1/24\nFLANNEL_MTU=1450\nFLANNEL_IPMASQ=false\n';

it('Docker options are printed as arguments on one line', () => {
  expect(formatArgs(options(FILE))).toBe('--bip=10.2.21.1/24 --mtu=1450 --ip-masq=true');
});

it('Docker options in env format match mk-docker-opts.sh', () => {
  expect(formatEnv(options(FILE))).toBe(
    'DOCKER_OPT_BIP="--bip=10.2.21.1/24"\n' +
      'DOCKER_OPT_IPMASQ="--ip-masq=true"\n' +
      'DOCKER_OPT_MTU="--mtu=1450"\n' +
      'DOCKER_OPTS=" --bip=10.2.21.1/24 --ip-masq=true --mtu=1450"\n',
  );
});

it('Docker options are printed as a daemon.json fragment', () => {
  expect(JSON.parse(formatJson(options(FILE)))).toEqual({ bip: '10.2.21.1/24', mtu: 1450, 'ip-masq': true });
});

it('Docker options include the IPv6 subnet, except in the mk-docker-opts.sh format', () => {
  const both = options(`${FILE}FLANNEL_IPV6_NETWORK=fd00::/48\nFLANNEL_IPV6_SUBNET=fd00:0:0:7::1/64\n`);
  expect(formatArgs(both)).toBe(`${formatArgs(options(FILE))} --ipv6 --fixed-cidr-v6=fd00:0:0:7::1/64`);
  expect(JSON.parse(formatJson(both))).toMatchObject({ ipv6: true, 'fixed-cidr-v6': 'fd00:0:0:7::1/64' });
  expect(formatEnv(both)).toBe(formatEnv(options(FILE)));
});

it('Docker masquerades exactly when tsflannel does not', () => {
  expect(options('FLANNEL_IPMASQ=true').ipMasq).toBe(false);
});

it('Docker options omit missing values', () => {
  expect(formatArgs(options('FLANNEL_MTU=1450\nFLANNEL_SUBNET=\n'))).toBe('--mtu=1450');
  expect(formatEnv(options(''))).toBe('DOCKER_OPTS=""\n');
});

it('"True" is accepted as a boolean for Docker options', () => {
  expect(options('FLANNEL_IPMASQ=True').ipMasq).toBe(false);
  expect(options('FLANNEL_IPMASQ=FALSE').ipMasq).toBe(true);
});

it.each([
  ['FLANNEL_IPMASQ', 'x'],
  ['FLANNEL_SUBNET', '10.2.21.1'],
  ['FLANNEL_SUBNET', 'fd00::1/64'],
  ['FLANNEL_IPV6_SUBNET', 'fd00::1'],
  ['FLANNEL_MTU', '14500000'],
  ['FLANNEL_MTU', '1450.0'],
])('%s=%s is rejected with the error message of mk-docker-opts.sh', (name, value) => {
  const result = dockerOptions(parseEnvFile(`${FILE}${name}=${value}`));
  expect(result).toMatchObject({
    ok: false,
    refusal: { code: 'invalid-subnet-file', text: `Invalid value of ${name}: ${value}`, exitCode: 1 },
  });
});
