import { existsSync } from 'node:fs';
import { describe, expect, test } from 'vitest';
import { flattenTree } from '../../../src/cli/command-tree.ts';
import { OPTION_GROUPS } from '../../../src/cli/option-groups.ts';
import { loadCommands } from '../../../src/cli/program.ts';
import { cli } from '../../support/cli-harness.ts';
import { token } from '../../support/samples/cli.ts';

describe('a usage error exits 2 with one line on stderr and nothing on stdout', () => {
  test.each<[words: string | readonly string[], text: string, fix?: string]>([
    ['statsu', "Unknown command 'statsu'.", 'Did you mean status?'],
    ['xyzzy', "Unknown command 'xyzzy'.", 'See "tsflannel --help"'],
    ['info', "Unknown command 'info'.", 'Did you mean status?'],
    ['get', "Unknown command 'get'.", 'Did you mean config get?'],
    ['remove host-b', "Unknown command 'remove'.", 'token rm, member rm?'],
    ['node ls', "Unknown command 'node'.", 'Did you mean member?'],
    ['config get mtu', 'has no key "mtu".', 'Use one of Backend.MTU, WireGuard.MTU.'],
    ['config show', "Unknown command 'show'.", 'See "tsflannel config --help".'],
    ['config', 'A command is missing.', 'See "tsflannel config --help".'],
    ['help xyzzy', "Unknown command 'xyzzy'.", 'See "tsflannel --help".'],
    ['token creat', "Unknown command 'creat'.", 'Did you mean create?'],
    ['status --wacth', "Unknown option '--wacth'.", 'Did you mean --watch?'],
    ['status now', 'Too many arguments for "tsflannel status": now.', 'See "tsflannel status --help".'],
    [
      'init --peers 10.0.0.1, 10.0.0.2, 10.0.0.3',
      'Too many arguments for "tsflannel init": 10.0.0.2, 10.0.0.3.',
      'Write the list without spaces: --peers HOST,HOST,HOST',
    ],
    ['why web db:5432', 'Too many arguments', 'run "tsflannel why db:5432 --from web".'],
    ['ping web db', 'Too many arguments', 'run "tsflannel why db --from web".'],
    ['why db 5432', 'Too many arguments', 'as in "tsflannel why db:5432".'],
    ['why web $(db)', 'Too many arguments', 'See "tsflannel why --help".'],
    [['agent', token.replace('.s', '.\ns')], 'Too many arguments for "tsflannel agent": TOKEN.'],
    ['agent -iface=eth0', "Unknown option '-iface'.", 'Did you mean --iface?'],
    ['agent -public-ip 10.0.0.1', "Unknown option '-public-ip'.", 'Did you mean --public-ip?'],
    ['agent --ip-masq=yes', '--ip-masq: "yes" is not true or false.'],
    ['init --subnet-min 10.5.1.0/24', 'invalid IP address format', 'Write SubnetMin as an IPv4 address'],
    ['config rollback one', '"one" is not a revision number.'],
    ['lease reserve 10.5.1.0 b', '"10.5.1.0" is not a subnet such as 10.5.42.0/24.'],
    ['lease reserve 10.5.1.0/24', "Missing required argument 'host'."],
    ['lease resreve 10.5.1.0/24', "Unknown command 'resreve'.", 'Did you mean reserve?'],
    [
      'leases --history all',
      '--history: "all" is not a network such as 10.5.42.0/24.',
      'See "tsflannel leases --help".',
    ],
    ['leases --at noon', '--at: "noon" is not a time such as 2026-11-24T10:00:00Z'],
    ['leases --at 2026-13-24', '--at: "2026-13-24" is not a time'],
    ['config validate', "Missing required argument 'file'.", 'See "tsflannel config validate --help".'],
    ['init --port', "Option '--port <PORT>' argument missing."],
    ['init --port 70000', '--port must be a number from 1 to 65535, not "70000".', '--port'],
    ['init --iface-regex (', '--iface-regex must be a regular expression, not "(".'],
    ['init --peers 10.0.0.1,10.0.0.256', '--peers: "10.0.0.256" is not an address'],
    ['init --peers host-a;host-b', 'Separate the hosts with commas'],
    ['status --timeout 61m', '--timeout: "61m" is not a duration such as 10s, up to 1h.'],
    ['status --timeout 10', '--timeout: "10" is not a duration such as 10s, up to 1h.'],
    ['status --wait forever', '--wait: "forever" is not one of lease, ready, quorum, direct, healthy.'],
    ['status --wait lease --watch', '--wait cannot be used with --watch.'],
    ['status --log-level loud', '--log-level: "loud" is not one of error, warn, info, debug.'],
    ['token create --role king', '--role: "king" is not one of voter, learner.'],
    ['token create --uses 0', '--uses: "0" is not a number from 1 to'],
    ['token create --ttl 0s', '--ttl must be greater than zero.'],
    ['docker-opts --format xml', '--format: "xml" is not one of args, env, json, dropin, cni.'],
    ['agent --contact 10.0.0.256', '--contact: "10.0.0.256" is not an address'],
    ['join', 'A token is missing.', 'tsflannel token create'],
    [['join', token], 'The address of a member is missing.', 'tsflannel join TOKEN ADDR'],
    [['join', token, '10.0.0'], '"10.0.0" is not an address'],
    [['join', token, '2001:db8::1:6473'], '"2001:db8::1:6473" is not an address'],
    ['join tsf1.x 10.0.0.1 --voter --learner', '--voter cannot be used with --learner.'],
  ])('%j', async (words, text, fix = '--help') => {
    const { code, stdout, stderr } = await cli(words);
    expect(code).toBe(2);
    expect(stdout).toBe('');
    expect(stderr).toContain(`tsflannel: `);
    expect(stderr).toContain(text);
    expect(stderr).toContain(fix);
    expect(stderr).not.toMatch(/^\s+at /m);
  });

  test('with --json the error is printed as a JSON document', async () => {
    for (const words of [
      ['--json', 'statsu'],
      ['statsu', '--json'],
    ]) {
      const result = await cli(words);
      expect(result.stderr).toBe('');
      expect(JSON.parse(result.stdout)).toEqual({
        error: { code: 'usage', exitCode: 2, text: "Unknown command 'statsu'.", fix: 'Did you mean status?' },
      });
    }
    expect(
      JSON.parse((await cli('statsu', { environment: { TSFLANNEL_JSON: '1' } })).stdout).error.code,
    ).toBe('usage');
  });

  test('without a command the help goes to stderr', async () => {
    const { code, stdout, stderr } = await cli([]);
    expect([code, stdout]).toEqual([2, '']);
    expect(stderr).toContain('Usage: tsflannel [options] [command]');
    expect(stderr).toContain('tsflannel: A command is missing.');
    expect(JSON.parse((await cli('--json')).stdout).error).toMatchObject({ code: 'usage', exitCode: 2 });
  });
});

describe('help and version', () => {
  test('--help, help and help COMMAND print to stdout and succeed', async () => {
    for (const words of [['--help'], ['help']]) {
      const { code, stdout, stderr } = await cli(words);
      expect([code, stderr]).toEqual([0, '']);
      for (const name of ['init', 'join', 'agent', 'status', 'docker-opts', 'leave'])
        expect(stdout).toMatch(new RegExp(`^ +${name} `, 'm'));
      expect(stdout).toContain('TSFLANNEL_<NAME>');
    }
    const { stdout } = await cli(['help', 'join']);
    expect(stdout).toContain('Global Options:');
    expect(stdout).toContain('Usage: tsflannel join [options] TOKEN ADDR [ADDR...]');
    expect(stdout).toContain('--subnet-lease-renew-margin <MINUTES>');
    expect(stdout).not.toContain('--no-');
  });

  test('--help groups the commands by topic, and lists the options after them', async () => {
    const { stdout } = await cli(['--help']);
    expect(stdout.match(/^[A-Z][a-z ]+:$/gm)?.join(' ')).toBe(
      'Set up: Inspect: Troubleshoot: Configure networks: Manage hosts: Back up and recover: Aliases: Help: Options: Examples:',
    );
    expect(stdout).toMatch(/^Troubleshoot:\n {2}doctor /m);
    expect((await cli('member --help')).stdout).toMatch(/^Commands:$.*^Options:$/ms);
  });

  test('--help ends with a first example and the directory of the manual', async () => {
    const { stdout } = await cli(['--help']);
    expect(stdout).toMatch(/^Examples:\n {2}tsflannel init --docker /m);
    const directory = stdout.trim().split('\n').at(-1)?.trim();
    expect(existsSync(`${directory}/getting-started.md`)).toBe(true);
  });

  test.each([
    ['init', 'enables and starts the service'],
    ['join', 'enables and starts the service'],
    ['agent', 'does not enable the service'],
  ])('the help of %s says that --detach %s', async (command, words) => {
    expect((await cli([command, '--help'])).stdout.replaceAll(/\s+/g, ' ')).toContain(words);
  });

  test('the help of service lists the commands of the systemd unit apart', async () => {
    const { stdout } = await cli('service --help');
    expect(stdout).toMatch(/^Services .*^ {2}rm .*^The agent's systemd unit:\n {2}install /ms);
  });

  test('a subcommand has help like any other command', async () => {
    expect(await cli(['help', 'member', 'promote'])).toEqual(await cli('member promote --help'));
    expect((await cli(['help', 'member'])).stdout).toContain('transfer-leader');
    expect(await cli(['help', 'member', 'xyzzy'])).toMatchObject({ code: 2 });
  });

  test.each([
    'member promote',
    'member demote',
    'member rm',
    'member transfer-leader',
    'member drain',
    'member resume',
    'config set',
    'config rollback',
    'lease reserve',
    'lease rm',
    'lease ls',
  ])('%s shows examples', async (command) => {
    expect((await cli(`${command} --help`)).stdout).toContain(`\n  tsflannel ${command}`);
  });

  test('all help text fits in 80 columns', async () => {
    for (const { words } of flattenTree(await loadCommands())) {
      const { stdout } = await cli([...words, '--help']);
      expect(stdout.split('\n').filter((line) => line.length > 80)).toEqual([]);
    }
  });

  test('each command has one line in a list, and its whole summary in its own help', async () => {
    for (const { words, summary, commands } of flattenTree(await loadCommands())) {
      const { stdout } = await cli([...words, '--help']);
      expect(stdout.replaceAll('\n', ' ')).toContain(summary);
      for (const { name } of commands) expect(stdout).toMatch(new RegExp(`^ {2}${name} .+\\n(?! {3})`, 'm'));
    }
  });

  test.each(['init', 'join', 'agent'])(
    '%s lists each option once in a group, the common ones first',
    async (name) => {
      const { stdout } = await cli([name, '--help']);
      const groups = stdout.split('\n\n').filter((paragraph) => /^.+ options:\n/.test(paragraph));
      expect(groups[0]).toMatch(/^Common options:.*--detach .*--iface /s);
      expect(stdout).not.toContain('Other options:');

      const [, command] = flattenTree(await loadCommands(name));
      const listed = groups.flatMap((group) => group.match(/(?<=^ {2}--)[\w-]+/gm));
      expect(listed.sort()).toEqual(command?.options.map((option) => option.name).sort());
    },
  );

  test('the groups of options name only options that exist', async () => {
    const options = flattenTree(await loadCommands()).flatMap((command) => command.options);
    const names = ['help', ...options.map(({ name }) => name)];
    expect(names).toEqual(expect.arrayContaining(Object.values(OPTION_GROUPS).flat()));
  });

  test('the version is printed on request', async () => {
    const { stdout } = await cli(['version']);
    expect(stdout).toMatch(/^\d+\.\d+\.\d+.*\n$/);
    expect((await cli(['--version'])).stdout).toBe(stdout);
    expect(JSON.parse((await cli(['version', '--json'])).stdout)).toEqual({ version: stdout.trim() });
  });
});
