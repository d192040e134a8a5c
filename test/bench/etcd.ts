/**
 * Runs three members of etcd on 127.0.0.1, with TLS between them. The program is `etcd` on the PATH (Debian's package
 * `etcd-server`), or the one that the environment variable ETCD names.
 */
import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { freeAddresses } from './raft-cluster.ts';

const POLL_MS = 50;

interface Status {
  readonly leader: string;
  readonly header: { readonly member_id: string };
}

interface Member {
  readonly child: ChildProcess;
  readonly clientPort: number;
}

export class EtcdCluster {
  readonly #members: readonly Member[];

  private constructor(members: readonly Member[]) {
    this.#members = members;
  }

  static async start(directory: string): Promise<EtcdCluster> {
    const [clients, peers] = [await freeAddresses(), await freeAddresses()];
    const urls = peers.map(({ port }) => `https://127.0.0.1:${port}`);
    const members = clients.map(({ port, replica }, i) => {
      const client = `http://127.0.0.1:${port}`;
      const options = {
        name: `${replica}`,
        'data-dir': join(directory, `${replica}`),
        'listen-client-urls': client,
        'advertise-client-urls': client,
        'listen-peer-urls': urls[i],
        'initial-advertise-peer-urls': urls[i],
        'initial-cluster': urls.map((url, n) => `${clients[n]?.replica}=${url}`).join(),
        logger: 'zap',
        'log-level': 'error',
      };
      const words = Object.entries(options).flatMap(([name, value]) => [`--${name}`, `${value}`]);
      const child = spawn(process.env['ETCD'] ?? 'etcd', [...words, '--peer-auto-tls'], {
        stdio: ['ignore', 2, 2],
      });
      child.on('error', (cause) => {
        throw new Error('cannot run etcd: install etcd-server, or name the program in ETCD', { cause });
      });
      return { child, clientPort: port };
    });
    return new EtcdCluster(members);
  }

  get pids(): readonly number[] {
    return this.#members.map(({ child }) => child.pid ?? 0);
  }

  /** Waits for a leader and returns the port on which it answers clients. */
  async leaderPort(): Promise<number> {
    for (;;) {
      for (const { clientPort } of this.#members) {
        const url = `http://127.0.0.1:${clientPort}/v3/maintenance/status`;
        const response = await fetch(url, { method: 'POST', body: '{}' }).catch(() => null);
        const status: Status | null = response?.ok === true ? JSON.parse(await response.text()) : null;
        if (status !== null && status.leader === status.header.member_id) return clientPort;
      }
      await delay(POLL_MS);
    }
  }

  async stop(): Promise<void> {
    await Promise.all(
      this.#members.map(async ({ child }) => {
        const exited = once(child, 'exit');
        child.kill('SIGKILL');
        await exited;
      }),
    );
  }
}
