/** A real Prometheus that scrapes agents every second, and evaluates the shipped rules unchanged. */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { PROMETHEUS } from '../../support/docker/discovery.ts';
import type { Host } from '../../support/lab/lab.ts';
import { repository } from '../../support/repository.ts';

const ADDRESS = '127.0.0.1:9090';
/** These look back over minutes, and so are about the earlier faults and the test machine's disk. */
const ABOUT_THE_PAST = 'alertname!~"TsflannelContested|TsflannelSlowDisk"';
/** A condition that comes and goes never fires, so an alert counts only after it has held this long. */
const STEADY_SECONDS = 2;

interface QueryResponse {
  readonly data: { readonly result: readonly { readonly metric: Readonly<Record<string, string>> }[] };
}

export class Prometheus {
  readonly #host: Host;

  constructor(host: Host, targets: readonly string[]) {
    const file = join(host.directory, 'prometheus.yml');
    const configuration = {
      global: { scrape_interval: '1s', evaluation_interval: '1s' },
      rule_files: [join(repository, 'deploy/prometheus/tsflannel.rules.yaml')],
      scrape_configs: [{ job_name: 'tsflannel', static_configs: [{ targets }] }],
    };
    writeFileSync(file, JSON.stringify(configuration));

    const storage = `--storage.tsdb.path=${join(host.directory, 'tsdb')}`;
    host.start([PROMETHEUS, `--config.file=${file}`, storage, `--web.listen-address=${ADDRESS}`]);
    this.#host = host;
  }

  scrapedTargets(): Promise<readonly string[]> {
    return this.#labels('instance', 'up == 1');
  }

  /** The alerts whose condition holds. They fire unless it ends within their `for`. */
  activeAlerts(): Promise<readonly string[]> {
    return this.#labels('alertname', `ALERTS{${ABOUT_THE_PAST}}`);
  }

  /** The active alerts that have held for a while, and that a slow scrape cannot have caused. */
  steadyAlerts(): Promise<readonly string[]> {
    const since = `ALERTS_FOR_STATE{${ABOUT_THE_PAST}, alertname!="TsflannelAgentDown"}`;
    return this.#labels('alertname', `timestamp(${since}) - ${since} >= ${STEADY_SECONDS}`);
  }

  /** The alerts that have ever fired. */
  firedAlerts(): Promise<readonly string[]> {
    return this.#labels('alertname', `last_over_time(ALERTS{${ABOUT_THE_PAST}, alertstate="firing"}[1d])`);
  }

  async #labels(label: string, query: string): Promise<readonly string[]> {
    const url = `http://${ADDRESS}/api/v1/query?query=${encodeURIComponent(query)}`;
    const { data }: QueryResponse = JSON.parse(await this.#host.run(['busybox', 'wget', '-qO-', url]));
    return [...new Set(data.result.flatMap(({ metric }) => metric[label] ?? []))].sort();
  }
}
