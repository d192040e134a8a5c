/**
 * The decisions of `install-over-ssh.sh --init` and `--join`, without root. Each host is a directory, to which the script's
 * absolute paths are made relative, and ssh, systemctl and tsflannel are fakes that keep their state in files there.
 */
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { needProgram } from '../support/installed.ts';
import { repository } from '../support/repository.ts';

type Files = Readonly<Record<string, string>>;

const SCRIPT = readFileSync(join(repository, 'deploy/install-over-ssh.sh'), 'utf8').replaceAll(
  /(?<=[\s=:'"])\/(?=(bin|etc|run|sbin|snap|tmp|usr|var)\b)/g,
  './',
);
/** The hosts get only these programs, so that this machine's Docker or tsflannel does not count. */
const TOOLS =
  'cat chmod cut date dirname flock grep head mkdir mkfifo mktemp readlink rm sed setsid sh sleep stat stty tail tar timeout touch tr wc';

/**
 * Waits for Ctrl-C if its command, followed by the earlier calls, matches the next line of the host's file `hangs`. With the
 * file `loses-output`, the command has run by then.
 */
const SSH = `#!/bin/sh
case $* in *'-O exit'*) exec touch master-closed ;; -G*) exit ;; esac
shift $(($# - 2))
cd "$1" || exit 255
if [ -s hangs ] && { echo "$2"; cat calls; } | tr '\\n' ' ' | grep -q "$(head -n 1 hangs)"; then
  sed -i 1d hangs
  [ ! -e loses-output ] || sh -c "$2" >/dev/null
  exec sh -c 'echo hanging >&2; exec sleep 60'
fi
PATH=$PWD/usr/bin:$PATH exec sh -c "$2"`;

const SYSTEMCTL = `#!/bin/sh
[ "$1" != --quiet ] || shift
[ -e unit ] || exit 1
case $1 in
  cat) ;;
  is-*) [ -e "$1" ] ;;
  start) echo "systemctl $*" >>calls; touch is-active responds ;;
  enable) echo "systemctl $*" >>calls; touch is-enabled ;;
esac`;

/** A command fails with the text of the host's file `fails-COMMAND-WORD`. */
const TSFLANNEL = `#!/bin/sh
[ "$1" = status ] || [ "$1" = members ] || echo "$*" >>calls
if [ -e "fails-$1-$2" ]; then cat "fails-$1-$2" >&2; exit 1; fi
if [ "$1" = join ] && [ -e public ] && [ ! -e ../setting ]; then
  case $* in *--json*) echo '{"error": {"code": "unencrypted-public-path"}}'; exit 6 ;; esac
  echo 'Encrypt, or run "tsflannel config set AllowUnencrypted=true" there instead.' >&2; exit 6
fi
case "$1 $2" in
  'config set') echo "$3" >../setting ;;
  'config get') echo 51820 ;;
  'status --json') [ -e responds ] && echo '{"cluster":{"id":"c1"},"raft":{"role":"leader"}}' ;;
  init* | join* | agent*) touch responds ;;
  'members --json') echo '[{"name":"voter"},{"name":"learner"}]' ;;
  'token list') echo '[{"id":"1111111111"}]' ;;
  'token create') echo 'tsflannel join tsf1.2222222222.digest.secret 10.0.0.1' ;;
esac`;

/** Its check fails with the text of the host's file `unfit`. */
const INSTALLER = `if [ "$1" = --check ]; then ! cat unfit >&2 2>/dev/null; exit; fi
echo install.sh >>calls; mkdir -p usr/bin; cat ../program >usr/bin/tsflannel; chmod +x usr/bin/*`;

const SETUP = 'var/lib/tsflannel/setup.json';
const DOCKER: Files = { 'usr/sbin/dockerd': '' };
const SERVICE: Files = { unit: '', 'run/systemd/system/.keep': '' };
const MEMBER: Files = {
  'usr/bin/tsflannel': TSFLANNEL,
  'var/lib/tsflannel/cluster.json': '{"clusterId":"c1"}',
};
const FINISHED: Files = { ...MEMBER, ...SERVICE, responds: '', 'is-active': '', 'is-enabled': '' };
const founder = (docker: boolean): Files => ({
  [SETUP]: JSON.stringify({ request: { command: 'init' }, docker }),
});

let directory: string;

function write(folder: string, files: Files): void {
  for (const [name, text] of Object.entries(files)) {
    const path = join(directory, folder, name);
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text, { mode: 0o755 });
  }
}

const addHost = (name: string, files: Files): void =>
  write(name, { calls: '', hostname: name, 'var/tmp/.keep': '', ...files });
/** What was run on the host, apart from queries of the status and the members. */
const callsOn = (name: string): readonly string[] =>
  readFileSync(join(directory, name, 'calls'), 'utf8').match(/.+/g) ?? [];

beforeEach((context) => {
  for (const program of ['flock', 'setsid']) needProgram(context, program);
  directory = mkdtempSync(join(tmpdir(), 'over-ssh-'));
  write('.', {
    'install-over-ssh.sh': SCRIPT,
    'install.sh': INSTALLER,
    SHA256SUMS: 'tsflannel-1.2.3-linux-x64.tar.gz',
    'tsflannel-1.2.3-linux-x64.tar.gz': '',
    program: TSFLANNEL,
    'tmp/.keep': '',
  });
  write('tools', {
    ssh: SSH,
    systemctl: SYSTEMCTL,
    id: '#!/bin/sh\necho 0',
    nft: '#!/bin/sh',
    true: '#!/bin/sh',
    uname: '#!/bin/sh\nif [ $1 = -n ]; then cat hostname; else echo Linux x86_64; fi',
  });
  const link = `for tool in ${TOOLS}; do command -v $tool; done | xargs ln -s -t tools`;
  execFileSync('sh', ['-ec', link], { cwd: directory });
});
afterEach(() => rmSync(directory, { recursive: true }));

/** Runs the script. Whenever ssh hangs, this presses Ctrl-C. */
async function run(line: string, onHang = async (): Promise<void> => {}) {
  const child = spawn('sh', ['./install-over-ssh.sh', ...line.split(' ')], {
    cwd: directory,
    env: { PATH: join(directory, 'tools') },
    stdio: ['ignore', 'pipe', 'pipe'],
    detached: true,
  });
  const printed = { stdout: '', stderr: '' };
  child.stdout.on('data', (chunk) => (printed.stdout += chunk));
  child.stderr.on('data', async (chunk) => {
    printed.stderr += chunk;
    if (!String(chunk).includes('hanging')) return;
    await onHang();
    process.kill(-Number(child.pid), 'SIGINT');
  });
  const [code] = await once(child, 'close');
  return { code, ...printed };
}

const SUCCESS = { code: 0, stderr: '' };
const failure = (pattern: RegExp): object => ({ code: 1, stderr: expect.stringMatching(pattern) });

async function addSocket(path: string): Promise<void> {
  mkdirSync(dirname(join(directory, path)), { recursive: true });
  const server = createServer().listen(join(directory, path));
  onTestFinished(() => void server.close());
  await once(server, 'listening');
}

test('a host whose SSH configuration has a RemoteCommand is reached', async () => {
  const refusal = "echo 'Cannot execute command-line and remote command.' >&2; exit 255";
  write('tools', {
    ssh: SSH.replace('shift', `case $* in *RemoteCommand=none*) ;; *) ${refusal} ;; esac\nshift`),
  });
  addHost('a', MEMBER);
  expect(await run('--init a')).toMatchObject(SUCCESS);
});

describe('a listed member', () => {
  test.each([
    ['has no unit', { 'run/systemd/system/.keep': '' }],
    ['has no running systemd', { unit: '' }],
  ])('keeps the agent that init has started if it %s', async (_, files) => {
    const agent = spawn('sh', ['-c', 'read line'], { argv0: 'tsflannel init --detach' });
    onTestFinished(() => void agent.kill());
    addHost('a', { ...MEMBER, ...files, responds: '', 'run/tsflannel/agent.pid': String(agent.pid) });
    expect(await run('--init a')).toMatchObject(SUCCESS);
    expect(agent.signalCode).toBeNull();
    expect(callsOn('a')).toEqual([]);
  });

  test('without a unit gets its stopped agent started in the background', async () => {
    addHost('a', MEMBER);
    expect(await run('--init a')).toMatchObject(SUCCESS);
    expect(callsOn('a')).toEqual(['agent --detach']);
  });

  test('that was set up without --docker only has the options compared', async () => {
    addHost('a', { ...FINISHED, ...founder(false) });
    expect(await run('--init a -- --encryption wireguard')).toMatchObject(SUCCESS);
    expect(callsOn('a')).toEqual(['init --detach --if-needed --encryption wireguard']);
  });

  test('that was set up with --docker gets the network', async () => {
    addHost('a', { ...FINISHED, ...founder(true) });
    expect(await run('--init a')).toMatchObject({ ...SUCCESS, stdout: expect.stringContaining('To try it') });
    expect(callsOn('a')).toEqual(['docker-opts --apply']);
  });

  test('without setup.json stays as it is if its service is enabled', async () => {
    addHost('a', FINISHED);
    expect(await run('--init a')).toMatchObject({
      ...SUCCESS,
      stdout: expect.not.stringContaining('To try it'),
    });
    expect(callsOn('a')).toEqual([]);
  });

  test('whose join was interrupted gets the network, also if the first attempt fails', async () => {
    addHost('a', { ...MEMBER, ...SERVICE, 'fails-docker-opts---apply': 'Docker is stopped.' });
    expect(await run('--init a')).toMatchObject(failure(/Docker is stopped/));
    rmSync(join(directory, 'a/fails-docker-opts---apply'));
    expect(await run('--init a')).toMatchObject(SUCCESS);
    expect(callsOn('a')).toEqual([
      'systemctl start tsflannel',
      'docker-opts --apply',
      'docker-opts --apply',
      'systemctl enable tsflannel',
    ]);
  });
});

describe("an agent's socket", () => {
  test.each(['--init a b', '--join b a'])(
    'without data or a command stops %s before any change',
    async (line) => {
      addHost('a', DOCKER);
      addHost('b', DOCKER);
      await addSocket('b/run/tsflannel/agent.sock');
      expect(await run(line)).toMatchObject(
        failure(/at b: its cluster is unknown.*container.*delete that socket/s),
      );
      expect([...callsOn('a'), ...callsOn('b')]).toEqual([]);

      rmSync(join(directory, 'b/run/tsflannel/agent.sock'));
      expect(await run('--init a b')).toMatchObject(SUCCESS);
    },
  );

  test('that an unfinished init has left is no obstacle', async () => {
    addHost('a', { ...DOCKER, 'var/lib/tsflannel/cluster.json': '{"state":"unfinished"}' });
    await addSocket('a/run/tsflannel/agent.sock');
    expect(await run('--init a')).toMatchObject(SUCCESS);
  });
});

test('a voter without the command is not reported as stopped', async () => {
  addHost('a', FINISHED);
  rmSync(join(directory, 'a/usr/bin/tsflannel'));
  expect(await run('--join a b')).toMatchObject(failure(/at a: root has no command "tsflannel"/));
});

describe('a host with a public address', () => {
  const PUBLIC: Files = { ...DOCKER, public: '' };
  const settingsOn = (name: string) => callsOn(name).filter((call) => call.startsWith('config set'));

  test.each([
    [PUBLIC, ['config set Encryption=wireguard']],
    [DOCKER, []],
  ])(
    'is the only reason to encrypt a new cluster, whose first host is private: %j',
    async (files, settings) => {
      addHost('a', DOCKER);
      addHost('b', files);
      addHost('c', files);
      const result = await run('--init a b c');
      expect(result).toMatchObject(SUCCESS);
      expect(settingsOn('a')).toEqual(settings);
      expect(result.stdout.includes('Open UDP port 51820')).toBe(files === PUBLIC);
      for (const name of ['b', 'c']) expect(existsSync(join(directory, name, 'responds'))).toBe(true);
    },
  );

  test.each([
    ['--encryption none', 'AllowUnencrypted=true'],
    ['--encryption=none', 'AllowUnencrypted=true'],
    ['--backend vxlan --encryption none', 'AllowUnencrypted=true'],
    ['--backend host-gw', 'Encryption=wireguard'],
    ['--config vxlan.json', 'Encryption=wireguard'],
  ])('after %s, joins with %s', async (options, setting) => {
    addHost('a', DOCKER);
    addHost('b', PUBLIC);
    expect(await run(`--init a b -- ${options}`)).toMatchObject(SUCCESS);
    expect(settingsOn('a')).toEqual([`config set ${setting}`]);
  });

  test('stops the run without WireGuard, and the advised option completes it', async () => {
    addHost('a', { ...DOCKER, 'fails-config-set': 'The kernel of a has no WireGuard.' });
    addHost('b', PUBLIC);
    expect(await run('--init a b')).toMatchObject(failure(/no WireGuard.*"-- --encryption none"/s));
    rmSync(join(directory, 'a/fails-config-set'));
    write('a', { ...MEMBER, ...founder(true) });
    expect(await run('--init a b -- --encryption none')).toMatchObject(SUCCESS);
    expect(settingsOn('a').at(-1)).toBe('config set AllowUnencrypted=true');
  });

  test.each(['--init a b', '--join a b'])('changes no setting of an existing cluster in %s', async (line) => {
    addHost('a', FINISHED);
    addHost('b', PUBLIC);
    expect(await run(line)).toMatchObject(failure(/config set AllowUnencrypted=true/));
    expect(settingsOn('a')).toEqual([]);
  });
});

describe('the checks before any change', () => {
  const UNFIT: Files = { ...DOCKER, unfit: 'This host has musl.\n' };

  test.each(['a b c d', '--init a b c d'])('name every host that fails in "%s"', async (line) => {
    addHost('a', DOCKER);
    addHost('b', UNFIT);
    addHost('d', UNFIT);
    expect(await run(line)).toMatchObject(
      failure(/musl.\nCheck failed at b.*at c: cannot log in.*at d.*\nNothing was changed.*: b c d\n$/s),
    );
    expect(['a', 'b', 'd'].flatMap(callsOn)).toEqual([]);
  });

  test('go on after a host without Docker, one with a stopped Docker, another cluster and a taken name', async () => {
    addHost('a', FINISHED);
    addHost('b', {});
    addHost('c', { ...DOCKER, 'usr/bin/systemctl': '#!/bin/sh\necho loaded; echo inactive' });
    addHost('d', { ...FINISHED, 'var/lib/tsflannel/cluster.json': '{"clusterId":"c2"}' });
    addHost('e', { ...DOCKER, hostname: 'learner' });
    expect(await run('--join a b c d e')).toMatchObject(
      failure(
        /b: Docker is not installed.*c: Docker is not running.*d: it is in cluster c2.*e: its name.*: b c d e\n$/s,
      ),
    );
    expect(['a', 'b', 'c', 'd', 'e'].flatMap(callsOn)).toEqual([]);
  });

  test.each<[string, Files, RegExp]>([
    ['a full /var/tmp', { 'usr/bin/stat': '#!/bin/sh\necho 100 0 4096' }, /no room for the archive/],
    [
      'a sudo that refuses',
      { 'usr/bin/id': '#!/bin/sh\necho 1000', 'usr/bin/sudo': '#!/bin/sh\nexit 1' },
      /sudo has refused/,
    ],
  ])('find %s', async (_, files, message) => {
    write('.', { 'tsflannel-1.2.3-linux-x64.tar.gz': 'x'.repeat(2_048) });
    addHost('a', DOCKER);
    addHost('b', { ...DOCKER, ...files });
    expect(await run('a b')).toMatchObject(failure(message));
    expect(callsOn('a')).toEqual([]);
  });

  test('find a new host without nft', async () => {
    rmSync(join(directory, 'tools/nft'));
    addHost('a', DOCKER);
    expect(await run('--init a')).toMatchObject(failure(/at a: nft is not installed/));
  });

  test('leave out the installer on a host that gets no installation', async () => {
    addHost('a', { ...FINISHED, ...UNFIT });
    addHost('b', { ...UNFIT, 'usr/bin/tsflannel': TSFLANNEL, 'usr/lib/tsflannel/bin/node': '' });
    expect(await run('--init a b')).toMatchObject(SUCCESS);
  });
});

describe('a new host', () => {
  test('without Docker stops the run before any change', async () => {
    addHost('a', DOCKER);
    addHost('b', { 'etc/default/tsflannel': '#DOCKER_HOST=unix:///srv/docker.sock' });
    expect(await run('--init a b')).toMatchObject(
      failure(/at b: Docker is not installed.*leave the host out/s),
    );
    expect([...callsOn('a'), ...callsOn('b')]).toEqual([]);
  });

  test.each([
    ['usr/bin/podman', ''],
    ['snap/bin/docker', ''],
    ['run/docker.sock', ''],
    ['etc/default/tsflannel', 'DOCKER_HOST=unix:///srv/docker.sock'],
  ])('is accepted with %s in place of dockerd', async (path, text) => {
    addHost('a', { [path]: text });
    expect(await run('--init a')).toMatchObject(SUCCESS);
  });

  test.each(['a', 'b'])('is not advised to omit --docker (host %s)', async (name) => {
    for (const host of ['a', 'b']) addHost(host, DOCKER);
    const advice = 'Start it and run the command again, or omit --docker.';
    write(name, { 'fails-init---docker': advice, 'fails-join--': advice });
    const { code, stdout, stderr } = await run('--init a b');
    expect([code, stdout + stderr]).toEqual([1, expect.stringContaining('run the command again.\n')]);
    expect(stderr).not.toContain('token');
  });

  test('keeps its package of Debian or npm', async () => {
    addHost('a', { ...DOCKER, 'usr/bin/tsflannel': TSFLANNEL, 'usr/lib/tsflannel/bin/node': '' });
    addHost('b', { ...DOCKER, 'usr/bin/.keep': '', 'usr/lib/node_modules/tsflannel/main.js': TSFLANNEL });
    symlinkSync('../lib/node_modules/tsflannel/main.js', join(directory, 'b/usr/bin/tsflannel'));
    addHost('c', DOCKER);
    expect(await run('--init a b c')).toMatchObject(SUCCESS);
    expect(['a', 'b', 'c'].map((name) => callsOn(name)[0]?.split(' ')[0])).toEqual([
      'init',
      'join',
      'install.sh',
    ]);
  });
});

describe('the name of a new host', () => {
  const named = (text: string): Files => ({ 'etc/default/tsflannel': text });

  function addHosts(a: Files, b: Files): void {
    addHost('a', { ...DOCKER, ...a });
    addHost('b', { ...DOCKER, ...b });
  }

  test.each<[string, Files, Files, RegExp]>([
    ['--init a b', {}, { hostname: 'a' }, /same name as a: a.*hostnamectl/s],
    [
      '--init a b',
      {},
      { hostname: 'a', ...named('#TSFLANNEL_NAME=b\nTSFLANNEL_NAMES=false') },
      /hostnamectl/,
    ],
    ['--init a b', {}, named('TSFLANNEL_NAME=b\nTSFLANNEL_NAME="a"'), /Change TSFLANNEL_NAME/],
    ['--init a b -- --name b', {}, {}, /same name as a: b/],
    ['--init a b -- --name=b', {}, {}, /same name as a: b/],
    ['--init b a', FINISHED, { hostname: 'voter' }, /belongs to a member.*"tsflannel member rm voter" on a/s],
    ['--join a b', FINISHED, { hostname: 'learner' }, /belongs to a member/],
  ])('stops %s before any change if it is taken (%j, %j)', async (line, a, b, message) => {
    addHosts(a, b);
    expect(await run(line)).toMatchObject(failure(message));
    expect([...callsOn('a'), ...callsOn('b')]).toEqual([]);
  });

  test.each<[string, string, Files, Files]>([
    ['differs by TSFLANNEL_NAME', '--init a b', {}, { hostname: 'a', ...named("TSFLANNEL_NAME='b'") }],
    ['differs by --name', '--init a b -- --name first', {}, { hostname: 'a' }],
    ['differs in case', '--init a b', {}, { hostname: 'A' }],
    ['is only the hostname of a member', '--join a b', FINISHED, { hostname: 'a' }],
    ['is stored', '--init a b', {}, { hostname: 'a', 'var/lib/tsflannel/agent.json': '{"name":["b"]}' }],
    ['is hard to read', '--init a b', {}, { hostname: 'a', ...named('TSFLANNEL_NAME=a\\\n2') }],
    [
      'may be its own, from an unfinished join',
      '--join a b',
      FINISHED,
      { hostname: 'learner', 'var/lib/tsflannel/identity.json': '' },
    ],
  ])('is no obstacle if it %s', async (_, line, a, b) => {
    addHosts(a, b);
    expect(await run(line)).toMatchObject(SUCCESS);
    expect(callsOn('b')).toContainEqual(expect.stringMatching(/^join/));
  });

  test('is no obstacle if the host is listed under two aliases', async () => {
    addHost('a', DOCKER);
    symlinkSync('a', join(directory, 'alias'));
    expect(await run('--init a alias a')).toMatchObject(SUCCESS);
    expect(callsOn('a')).toEqual([
      'install.sh',
      'init --docker',
      'token list --json',
      'token revoke 1111111111',
    ]);
  });
});

test.each([
  ['a', 'options for init go last, after "--"'],
  ['b', 'such as TSFLANNEL_NAME=NEW-NAME for --name'],
])('advice to add an option on host %s is followed by the way to give it', async (name, way) => {
  for (const host of ['a', 'b']) addHost(host, DOCKER);
  write(name, { 'fails-init---docker': 'Choose another --port.', 'fails-join--': 'Choose another --port.' });
  const { stdout, stderr } = await run('--init a b');
  expect(stdout + stderr).toContain(way);
});

describe('a user who needs sudo', () => {
  /** Takes the password "right", unless the host has the file `has-key`. Keeps the input that it leaves to the command. */
  const SUDO = `#!/bin/sh
prompt=''
while :; do case $1 in -n) exit 1 ;; -p) prompt=$2; shift 2 ;; -?) shift ;; *) break ;; esac; done
if [ ! -e has-key ]; then printf %s "$prompt"; read -r typed; [ "$typed" = right ] || exit 1; fi
[ -t 0 ] || [ "$*" = 'sh -c :' ] || cat >>input
exec "$@"`;

  const userNamed = (name: string): Files => ({
    ...DOCKER,
    input: '',
    'usr/bin/id': `#!/bin/sh\nif [ $1 = -u ]; then echo 1000; else printf '%s\\n' '${name}'; fi`,
    'usr/bin/stty': '#!/bin/sh',
    'usr/bin/sudo': SUDO,
  });

  /** Runs `--init a` on a terminal, and types the password at each prompt. */
  async function onTerminal(typedAhead = '') {
    const command = 'read -r start; PATH=$PWD/tools sh ./install-over-ssh.sh --init a';
    const child = spawn('script', ['--quiet', '--return', '--command', command, '/dev/null'], {
      cwd: directory,
      env: { PATH: process.env['PATH'], SHELL: '/bin/sh' },
    });
    onTestFinished(() => void child.kill());
    let screen = '';
    child.stdin.write(`\n${typedAhead}`);
    child.stdout.on('data', (chunk) => {
      screen += chunk;
      if (/password for \S+ on a: $/.test(screen)) child.stdin.write('right\n');
    });
    const [code] = await once(child, 'close');
    return { code, screen };
  }

  beforeEach((context) => needProgram(context, 'script'));

  test('may have a backslash in the name, as in a Windows domain', async () => {
    addHost('a', userNamed('CORP\\carol'));
    expect(await onTerminal()).toEqual({ code: 0, screen: expect.stringContaining('for CORP\\carol on a') });
  });

  test('may press keys before the prompt, as during the build', async () => {
    addHost('a', userNamed('alice'));
    expect(await onTerminal('earlier\n\nunfinished')).toMatchObject({ code: 0 });
  });

  test('does not have the password sent to the steps if sudo accepts a key instead', async () => {
    addHost('a', { ...userNamed('alice'), 'has-key': '' });
    expect(await onTerminal()).toMatchObject({ code: 0 });
    expect(readFileSync(join(directory, 'a/input'), 'utf8')).toBe('');
  });
});

test.each([
  ['is revoked', '--encryption wireguard', true],
  ['is kept', '--credentials file', false],
  ['is kept', '--encryption wireguard --credentials=file', false],
])('the token of init %s with %s', async (_, words, isRevoked) => {
  addHost('a', DOCKER);
  expect(await run(`--init a -- ${words}`)).toMatchObject(SUCCESS);
  expect(callsOn('a').includes('token revoke 1111111111')).toBe(isRevoked);
});

test('Ctrl-C while the file of a new token is removed still revokes the token', async () => {
  addHost('a', { ...FINISHED, hangs: 'rm -r.*token create', 'loses-output': '' });
  addHost('b', DOCKER);
  const result = await run('--join a b');
  expect(result).toMatchObject(failure(/Interrupted/));
  expect(result.stderr).not.toContain('may be left');
  expect(callsOn('a').at(-1)).toBe('token revoke 2222222222');
});

describe('a token that stays valid', () => {
  test.each(['list', 'revoke'])('is reported if "token %s" fails after init', async (verb) => {
    addHost('a', { ...DOCKER, [`fails-token-${verb}`]: 'No quorum.\n' });
    expect(await run('--init a')).toMatchObject(
      failure(/No quorum.*still valid.*"tsflannel token ls".*"tsflannel token revoke ID"/s),
    );
  });

  test.each([
    ['its revocation', { a: 'umask.*token create', b: 'step.sh.*install.sh' }, '2222222222'],
    ['the reading of its id', { a: 'result.*token create\nresult.*token create', b: '' }, 'ID'],
  ])('is reported after a second Ctrl-C during %s, and the connections are closed', async (_, hangs, id) => {
    addHost('a', { ...FINISHED, hangs: hangs.a });
    addHost('b', { ...DOCKER, hangs: hangs.b });
    const sockets = (): string =>
      execFileSync('ls', { cwd: join(directory, 'tmp'), encoding: 'utf8' }).trim();
    let presses = 0;
    const result = await run('--join a b', async () => {
      if (++presses === 1) await addSocket(`tmp/${sockets()}/master`);
    });
    expect(result).toMatchObject(failure(new RegExp(`"tsflannel token revoke ${id}" on a`)));
    expect(result.stderr).not.toContain('error above');
    expect([presses, sockets(), existsSync(join(directory, 'master-closed'))]).toEqual([2, '', true]);
  });
});
