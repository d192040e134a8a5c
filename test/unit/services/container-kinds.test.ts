/** Init containers, jobs and Podman's pods, from the runtime's descriptions to what the host announces. */

import { describe, expect, test } from 'vitest';
import { isShortId } from '../../../src/cluster/state/containers/names.ts';
import {
  type EngineContainer,
  parseContainer,
  parseInspection,
} from '../../../src/runtime/containers/containers.ts';
import { markInitContainers } from '../../../src/runtime/containers/init-containers.ts';
import { labelProblems } from '../../../src/services/announce/service-label-problems.ts';
import { composeLabels } from '../../support/samples/restricted.ts';
import { catalogOf, container, idOf, ROUTED, SHOP, shopCluster } from '../../support/samples/shop.ts';

const SERVICE = 'io.tsflannel.service';

function inspected(
  name: string,
  { Labels = {}, Aliases = [] as string[], HostConfig = {}, State = {}, Config = {} },
): EngineContainer {
  const NetworkSettings = { Networks: { shop: { IPAddress: '10.6.1.2', Aliases } } };
  const listed = parseContainer({ Id: idOf(name), Names: [`/${name}`], Labels });
  return parseInspection(listed, { Config, HostConfig, NetworkSettings, State });
}

function announced(...containers: readonly EngineContainer[]) {
  const { log, apply } = shopCluster(2, 9);
  apply({ kind: 'network-update', id: SHOP, policy: 'enforce' });
  const { own, local, settings } = catalogOf(log.state, markInitContainers(containers));
  const facts = {
    services: [],
    hosts: [],
    networks: settings.networks.named,
    isWithheld: false,
    hasDns: true,
  };
  return {
    records: own?.containers.map(({ names, project, service, healthy }) => ({
      names: names.filter((name) => !isShortId(name)).join(' '),
      project: project ?? undefined,
      service,
      healthy,
    })),
    identities: own?.identities,
    warnings: labelProblems(local ?? [], facts).map(({ text }) => text),
  };
}

describe("a container with only the labels of Compose's images", () => {
  const Labels = {
    'com.docker.compose.project': 'staging',
    'com.docker.compose.service': 'api',
    'com.docker.compose.version': '',
    [SERVICE]: 'backend',
  };
  const State = { Status: 'created' };
  const services = ['staging', 'prod'].map((project) =>
    inspected(`${project}-api-1`, { Labels: composeLabels(project, 'api'), State }),
  );

  test.each([
    ['the label of a hook', { Labels: { ...Labels, 'com.docker.compose.hook': 'pre_start' } }],
    ['the volumes of its service', { Labels, HostConfig: { VolumesFrom: [idOf('staging-api-1')] } }],
  ])('belongs to its project, and is no replica, if it has %s', (_, fields) => {
    const { records, identities } = announced(
      ...services,
      inspected('step', { ...fields, Aliases: ['api', 'www'], Config: { Hostname: 'api-host' } }),
    );
    expect(records).toEqual([{ names: 'step', project: 'staging' }]);
    expect(identities).toMatchObject([{ project: 'staging', service: 'api' }]);
  });

  test.each([[[]], [[idOf('prod-api-1')]]])('has no project with the volumes of %j', (VolumesFrom) => {
    const { identities } = announced(...services, inspected('job', { Labels, HostConfig: { VolumesFrom } }));
    expect(identities).toMatchObject([{ project: null }]);
  });
});

describe('a container with the labels of a service and of a proxy', () => {
  const { 'com.docker.compose.oneoff': _, ...ofService } = composeLabels('shop', 'api');
  const started = { 'com.docker.compose.oneoff': 'False', 'com.docker.compose.project.working_dir': '/srv' };
  const version = { 'com.docker.compose.version': '5.8.1' };

  test.each([
    ['a service', true, { ...started, ...version }],
    ['a service of podman-compose', true, { 'com.docker.compose.project.working_dir': '/srv' }],
    ['an init container', false, { ...version, 'com.docker.compose.hook': 'pre_start' }],
    [
      "a job of Docker, with its image's version",
      false,
      { ...started, ...version, 'com.docker.job.id': '1' },
    ],
    ['a job that another depends on', false, started],
  ])('%s is a replica and a backend: %s', (_kind, serves, more) => {
    const { 'com.docker.compose.version': _version, ...common } = ofService;
    const labels = { ...common, ...ROUTED, [SERVICE]: 'backend', ...more };
    const { log } = shopCluster(2, 9);
    const { own } = catalogOf(log.state, [container('box', '10.6.1.2', { labels, published: [80] })]);
    expect({
      isReplica: own?.containers.some(({ service }) => service === 'backend'),
      isBackend: own?.groups?.length === 1,
    }).toEqual({ isReplica: serves, isBackend: serves });
  });
});

describe('a Podman pod', () => {
  const pod = (Labels = {}) => inspected('infra', { Aliases: ['store'], Labels });
  const member = (name: string, Labels = {}, State = {}) =>
    inspected(name, {
      Labels,
      State,
      Aliases: ['store'],
      HostConfig: { NetworkMode: `container:${idOf('infra')}` },
    });
  const BACKEND = { [SERVICE]: 'backend' };

  test("has its members' names and service, and one identity", () => {
    expect(announced(pod(), member('api', BACKEND), member('cache'))).toEqual({
      records: [{ names: 'infra store api cache', service: 'backend' }],
      identities: [expect.objectContaining({ name: 'infra' })],
      warnings: [],
    });
  });

  test('has nothing of a member that is stopped or hidden', () => {
    const members = [
      member('api', BACKEND, { Status: 'exited' }),
      member('cache', { 'io.tsflannel.dns': 'false' }),
    ];
    expect(announced(pod(), ...members).records).toEqual([{ names: 'infra store' }]);
  });

  test.each([{ Status: 'stopping' }, { Health: { Status: 'unhealthy' } }])(
    'is withdrawn while its replica has the state %j',
    (State) => {
      expect(announced(pod(), member('api', BACKEND, State)).records).toMatchObject([{ healthy: false }]);
    },
  );

  test('keeps its own service beside a member of that name, and status names a second service', () => {
    const { records, warnings } = announced(pod(BACKEND), member('backend', { [SERVICE]: 'other' }));
    expect(records).toEqual([{ names: 'infra store', service: 'backend' }]);
    expect(warnings).toEqual([expect.stringMatching(/of backend .* another service/)]);
  });
});
