/** Clients of the discovery socket for the tests with real Docker, and web servers for them to find. */
import { existsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { GuideHost } from './compose-guide.ts';
import type { DockerContainer } from './docker-engine.ts';

export const PROMETHEUS = '/var/cache/tsflannel-prometheus/bookworm/usr/bin/prometheus';
export const TRAEFIK = process.env['TSFLANNEL_TEST_TRAEFIK'] ?? '/var/cache/tsflannel-traefik/bin/traefik';
const LIBRARIES = ['/usr', '/lib', '/lib64'].filter(existsSync).map((path) => `--volume=${path}:${path}:ro`);
const SOCKET = 'unix:///discovery/docker.sock';

export function socketDirectory({ agent }: GuideHost): string {
  return join(agent.runDir, 'docker/shop');
}

/** Runs the `docker` program against the discovery socket. */
export function discover(host: GuideHost, line: string): Promise<string> {
  return host.shell(`DOCKER_HOST=unix://${socketDirectory(host)}/docker.sock docker ${line} 2>&1`);
}

/** Starts a server on port 8080, whose page /metrics names its host. */
export function runWebServer(
  host: GuideHost,
  name: string,
  labels: readonly string[],
): Promise<DockerContainer> {
  const serve = `echo 'served{by="${host.agent.host.name}"} 1' >/metrics; exec busybox httpd -f -p 8080`;
  const options = ['--network=shop', '--expose=8080', '--env=PASSWORD=secret'];
  return host.engine.runContainer(
    name,
    [...options, ...labels.map((each) => `--label=${each}`)],
    ['sh', '-c', serve],
  );
}

/** Starts a client as an unprivileged user, with the socket's directory mounted. */
function runClient(
  host: GuideHost,
  name: string,
  program: string,
  options: readonly string[],
  args: readonly string[],
) {
  if (!existsSync(program))
    throw new Error(`${program} is missing; see need_${name} in deploy/prepare/prepare.sh`);
  const mounts = [`--volume=${program}:/program:ro`, `--volume=${socketDirectory(host)}:/discovery:ro`];
  return host.engine.runContainer(
    name,
    ['--network=shop', '--user=65534', ...LIBRARIES, ...mounts, ...options],
    ['/program', ...args],
  );
}

/** Starts Prometheus, which scrapes the containers with the label `prometheus.scrape`. Returns a function for queries. */
export async function runPrometheus(host: GuideHost): Promise<(query: string) => Promise<string>> {
  const filters = [{ name: 'label', values: ['prometheus.scrape'] }];
  const job = { job_name: 'shop', docker_sd_configs: [{ host: SOCKET, refresh_interval: '1s', filters }] };
  const file = join(host.agent.host.directory, 'prometheus.yml');
  writeFileSync(file, JSON.stringify({ global: { scrape_interval: '1s' }, scrape_configs: [job] }), {
    mode: 0o644,
  });
  const options = [`--volume=${file}:/config:ro`, '--tmpfs=/data:mode=1777'];
  const args = ['--config.file=/config', '--storage.tsdb.path=/data'];
  const { address } = await runClient(host, 'prometheus', PROMETHEUS, options, args);
  return (query) => host.shell(`busybox wget -qO- 'http://${address}:9090/api/v1/query?query=${query}'`);
}

/** Starts Traefik on port 8000. Docker starts it again after a reboot. */
export function runTraefik(host: GuideHost, options: readonly string[] = []): Promise<DockerContainer> {
  const provider = [`endpoint=${SOCKET}`, 'exposedByDefault=false'].map(
    (each) => `--providers.docker.${each}`,
  );
  return runClient(
    host,
    'traefik',
    TRAEFIK,
    ['--restart=always', ...options],
    [...provider, '--entryPoints.web.address=:8000'],
  );
}
