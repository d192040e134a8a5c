/** A Compose project of busybox services that has a directory on each of the hosts a, b and c, for `spread`. */
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { UserError } from '../../../src/lib/errors.ts';
import type { Named } from '../lab/cluster.ts';
import { COMPOSE } from './compose.ts';
import type { GuideHost } from './compose-guide.ts';

export function box(script: string, more: object = {}): object {
  return { image: 'busybox', command: ['sh', '-c', script], stop_signal: 'SIGKILL', ...more };
}

/** Sends `reply` on port 5432, and is healthy once it does. */
export function server(reply: string, more: object = {}): object {
  const healthcheck = { test: 'nc 127.0.0.1 5432', interval: '1s', retries: 300 };
  return box(`exec nc -ll -p 5432 -e echo ${reply}`, { healthcheck, ...more });
}

/** Connects to its dependency once at its start, and logs the reply. */
export function client(dependency: string, condition: string, more: object = {}): object {
  return box(`nc ${dependency} 5432; exec sleep 1d`, {
    depends_on: { [dependency]: { condition } },
    ...more,
  });
}

/** A line of the shell that prints a file of an image that a move has kept. Such an image may have no program. */
export function readKept(image: string, path: string): string {
  return `id=$(docker create ${image} none); docker cp $id:${path} - | tar -xO; docker rm --volumes $id >/dev/null`;
}

export class SpreadProject {
  readonly name: string;
  readonly #host: Named<GuideHost>;
  readonly #compose: string;

  constructor(host: Named<GuideHost>, name: string, compose: string = COMPOSE) {
    this.name = name;
    this.#host = host;
    this.#compose = compose;
  }

  /** Writes a file on all hosts. */
  write(content: object | string, file = 'compose.yaml'): void {
    for (const on of ['a', 'b', 'c']) {
      const directory = this.directory(on);
      mkdirSync(directory, { recursive: true });
      writeFileSync(join(directory, file), typeof content === 'string' ? content : JSON.stringify(content));
    }
  }

  directory(on: string): string {
    return join(this.#host(on).agent.host.directory, this.name);
  }

  shell(on: string, line: string, timeoutMs?: number): Promise<string> {
    return this.#host(on).shell(`export TEST_COMPOSE=${this.#compose}; cd ${this.name}; ${line}`, timeoutMs);
  }

  /** Runs `spread` on all hosts of its arguments at once, and resolves with all that they print. */
  async spread(words: string): Promise<string> {
    const hosts = words.match(/(?<=^| )[abc]\b/g) ?? [];
    const line = `tsflannel spread ${words} --timeout 150s 2>&1`;
    return (await Promise.all(hosts.map((on) => this.shell(on, line)))).join('');
  }

  async refusal(on: string, words: string): Promise<UserError> {
    return JSON.parse(await this.shell(on, `! tsflannel spread ${words} --json`)).error;
  }

  /** The service of each container on a host. */
  async services(on: string): Promise<readonly string[]> {
    const filter = `label=com.docker.compose.project=${this.name}`;
    const format = '{{.Label "com.docker.compose.service"}}';
    const lines = await this.#host(on).engine.docker(['ps', '--all', '--filter', filter, '--format', format]);
    return lines.split('\n').filter(Boolean).sort();
  }

  logs(on: string, service: string): Promise<string> {
    return this.shell(on, `docker logs ${this.name}-${service}-1 2>&1`);
  }

  exec(on: string, service: string, script: string): Promise<string> {
    return this.#host(on).engine.docker(['exec', `${this.name}-${service}-1`, 'sh', '-c', script]);
  }

  /** Runs the commands that a move has printed for the hosts. */
  async followAdvice(output: string): Promise<void> {
    const steps = [...output.matchAll(/^ +on (\w): (.*)/gm)];
    if (steps.length === 0) throw new Error(`There is no advice in:\n${output}`);
    for (const [, on = '', line = ''] of steps) await this.shell(on, line);
  }

  /** Turns the record of the move that is pending on a host into one of 1.3.0, which has no fingerprints. */
  async dropFingerprints(on: string): Promise<void> {
    const path = `/var/lib/tsflannel-spread/${this.name}/move.json`;
    await this.shell(on, `grep -q '"original"' ${path} && sed -zi 's/,\\s*"original": "\\w*"//g' ${path}`);
  }

  async down(hosts: readonly string[]): Promise<void> {
    await Promise.all(hosts.map((on) => this.shell(on, 'docker compose down')));
  }
}
