/**
 * Times `spread --all` on three hosts with systemd and sshd, and counts the requests that fail during an update. The
 * project has nginx, an API on two hosts, PostgreSQL, and idle services that are divided among the hosts.
 */
import { loadavg } from 'node:os';
import { Deployment, HOSTS } from '../support/docker/deployment.ts';
import { Lab } from '../support/lab/lab.ts';
import { round } from './statistics.ts';
import { markdownTable } from './table.ts';

const OWN_SERVICES = { a: ['proxy', 'api'], b: ['api'], c: ['db'] };

export interface UpdateRow {
  readonly services: number;
  readonly what: string;
  readonly seconds: number;
  readonly requests: number;
  readonly failed: number;
  /** The machine's load average over the last minute of the update. */
  readonly load: number;
}

export async function measureUpdates(progress: (text: string) => void): Promise<readonly UpdateRow[]> {
  await using lab = await Lab.createPlain();
  const shop = await Deployment.start(lab);
  await shop.importImages();
  const rows: UpdateRow[] = [];
  for (const services of [3, 30]) {
    const idle = Array.from({ length: services - 3 }, (_, index) => `idle${index}`);
    const writeIdle = (version: number): void => {
      const service = {
        image: 'debian:13',
        command: 'sleep 1d',
        stop_signal: 'SIGKILL',
        environment: { VERSION: `${version}` },
      };
      shop.writeCompose(Object.fromEntries(idle.map((key) => [key, service])));
    };
    const lists = HOSTS.map(
      (on, place) => `host-${on}=${[...OWN_SERVICES[on], ...idle.filter((_, index) => index % 3 === place)]}`,
    );
    progress(`deploying ${services} services`);
    writeIdle(0);
    await shop.deploy('a', lists.join(' '));
    if (rows.length === 0) await shop.startClient();

    const measure = async (what: string): Promise<void> => {
      let seconds = 0;
      const { failed, total } = await shop.failuresDuring(async () => {
        const startMs = performance.now();
        await shop.deploy('a');
        seconds = round((performance.now() - startMs) / 1_000);
      });
      rows.push({
        services,
        what,
        seconds,
        requests: total,
        failed: failed.length,
        load: round(loadavg()[0] ?? 0),
      });
      progress(JSON.stringify(rows.at(-1)));
    };
    await measure('nothing');
    shop.writeApi(`v${rows.length + 1}`);
    await measure("the API's code");
    if (idle.length === 0) continue;
    shop.writeApi(`v${rows.length + 1}`);
    writeIdle(1);
    await measure(`the API's code, and ${idle.length} other services`);
  }
  return rows;
}

export function updatesTable(rows: readonly UpdateRow[]): string {
  return markdownTable(
    ['services', 'what has changed', 'time, s', 'requests', 'failed', 'load'],
    rows.map(({ services, what, seconds, requests, failed, load }) =>
      [services, what, seconds, requests, failed, load].map(String),
    ),
  );
}
