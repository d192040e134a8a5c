/**
 * A Debian machine that qemu emulates, with its own kernel, systemd and Docker. Everything in it takes about twenty
 * times as long as outside, so tests should wait for events and send one script for each step. The machine cannot reach
 * any network; only ssh from this host leads in.
 */
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Program, run, tryRun } from '../../support/command.ts';
import { buildDeb, pack } from '../../support/docker/packages.ts';
import { eventually } from '../../support/eventually.ts';
import { freePort } from '../../support/free-port.ts';
import { repository } from '../../support/repository.ts';

/** A disk image, which is built once. Each machine writes to a copy-on-write layer above it. */
export interface Image {
  readonly directory: string;
  /** The further arguments of build-image.sh. */
  readonly variant: readonly string[];
  readonly kernelOptions: string;
}

// AppArmor is off because loading its profiles takes minutes.
const PLAIN: Image = { directory: '/var/cache/tsflannel-vm', variant: [], kernelOptions: 'apparmor=0' };
export const WITH_SELINUX: Image = {
  directory: '/var/cache/tsflannel-vm-selinux',
  variant: ['selinux'],
  kernelOptions: 'security=selinux',
};
/** The timeout for any step. It allows for the slowest one while the cores are busy. */
const TIMEOUT_MS = 900_000;

/** One end of a cable between two machines, which carries Ethernet frames in UDP on this host's loopback. */
export interface Cable {
  /** The machine gets the address 10.99.1.NUMBER/24. */
  readonly number: 1 | 2;
  readonly port: number;
  readonly peerPort: number;
}

function cableOptions({ number, port, peerPort }: Cable): readonly string[] {
  return [
    ...['-netdev', `socket,id=lan,localaddr=127.0.0.1:${port},udp=127.0.0.1:${peerPort}`],
    ...['-device', `virtio-net-pci,netdev=lan,mac=52:54:00:99:01:0${number}`],
  ];
}

export class Machine {
  readonly #image: Image;
  readonly #directory: string;
  readonly #qemu: Program;
  readonly #port: number;

  private constructor(image: Image, directory: string, qemu: Program, port: number) {
    this.#image = image;
    this.#directory = directory;
    this.#qemu = qemu;
    this.#port = port;
  }

  /** Boots a machine, and resolves when all its services have started. */
  static async start(cores = 2, cable?: Cable, image: Image = PLAIN): Promise<Machine> {
    const build = [join(repository, 'test/guest/vm/build-image.sh'), image.directory, ...image.variant];
    await run(build, { timeoutMs: TIMEOUT_MS });
    const directory = mkdtempSync(join(tmpdir(), 'tsflannel-vm-'));
    const disk = join(directory, 'disk');
    await run([
      'qemu-img',
      'create',
      '-q',
      '-f',
      'qcow2',
      '-F',
      'raw',
      '-b',
      join(image.directory, 'root.img'),
      disk,
    ]);
    const port = await freePort();
    const qemu = new Program([
      // The kernel kills qemu when this process ends, however it ends.
      ...['setpriv', '--pdeathsig', 'KILL', 'qemu-system-x86_64'],
      // A processor without AVX is cheaper to emulate.
      ...['-cpu', 'Westmere', '-smp', String(cores), '-m', '2000'],
      ...['-accel', 'tcg,thread=multi'],
      ...['-nodefaults', '-display', 'none', '-serial', `file:${join(directory, 'console')}`],
      ...['-kernel', join(image.directory, 'vmlinuz'), '-initrd', join(image.directory, 'initrd.img')],
      // Address randomisation is off because qemu would translate a program again at each start.
      ...['-append', `root=/dev/vda rw console=ttyS0 mitigations=off norandmaps ${image.kernelOptions}`],
      ...['-drive', `file=${disk},if=virtio,cache=unsafe`, '-device', 'virtio-rng-pci'],
      ...['-netdev', `user,id=wire,restrict=on,hostfwd=tcp:127.0.0.1:${port}-:22`],
      ...['-device', 'virtio-net-pci,netdev=wire'],
      ...(cable === undefined ? [] : cableOptions(cable)),
    ]);
    const machine = new Machine(image, directory, qemu, port);
    await machine.#isUp('');
    return machine;
  }

  /** Runs a script as root, and rejects when a command of it fails. */
  shell(script: string): Promise<string> {
    return run([...this.#ssh('ssh', '-p'), 'root@127.0.0.1', 'sh -ec "$(cat)"'], {
      input: script,
      timeoutMs: TIMEOUT_MS,
    });
  }

  /** Copies a file into /root of the machine. */
  async put(file: string, name: string): Promise<void> {
    await run([...this.#ssh('scp', '-P'), file, `root@127.0.0.1:${name}`], { timeoutMs: TIMEOUT_MS });
  }

  /** Builds the Debian package of this tree and installs it. The package stays in /root/tsflannel.deb. */
  async install(): Promise<void> {
    const tarball = await pack(join(this.#directory, 'tree'));
    await this.put(await buildDeb(tarball, this.#directory, 'amd64'), 'tsflannel.deb');
    await this.shell('dpkg --install tsflannel.deb');
  }

  /** Sets the host name, also for later boots. */
  async rename(name: string): Promise<void> {
    await this.shell(`echo ${name} | tee /etc/hostname >/proc/sys/kernel/hostname`);
  }

  /** The recent logs and the agent's status, to explain a failed test. */
  report(): Promise<string> {
    return this.shell('journalctl -b -n 60 -u tsflannel -u docker; tsflannel status 2>&1 || true');
  }

  /** Reboots the machine, and resolves when all its services have started again or failed. */
  async reboot(): Promise<void> {
    const before = await this.#bootId();
    // The connection may end before the command does.
    await tryRun([...this.#ssh('ssh', '-p'), 'root@127.0.0.1', 'systemctl reboot'], {
      timeoutMs: TIMEOUT_MS,
    });
    await this.#isUp(before);
  }

  async stop(): Promise<void> {
    await this.#qemu.stop();
    rmSync(this.#directory, { recursive: true });
  }

  #bootId(): Promise<string> {
    return this.shell('cat /proc/sys/kernel/random/boot_id');
  }

  async #isUp(before: string): Promise<void> {
    await eventually(
      'a login',
      async () => {
        if (!this.#qemu.running) throw new Error(`qemu has ended${this.#qemu.tail()}`);
        return (await this.#bootId()) === before ? undefined : true;
      },
      TIMEOUT_MS,
    ).catch((cause: unknown) => {
      const console = readFileSync(join(this.#directory, 'console'), 'utf8');
      throw new Error(`the machine did not start:\n${console.slice(-3000)}`, { cause });
    });
    await this.shell('systemctl is-system-running --wait || true');
  }

  #ssh(program: 'ssh' | 'scp', port: '-p' | '-P'): readonly string[] {
    return [
      ...[program, '-q', port, String(this.#port), '-i', join(this.#image.directory, 'key')],
      ...['-o', 'StrictHostKeyChecking=no', '-o', 'UserKnownHostsFile=/dev/null', '-o', 'ConnectTimeout=60'],
      ...['-o', 'ServerAliveInterval=10', '-o', 'ServerAliveCountMax=12'],
    ];
  }
}
