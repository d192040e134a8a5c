/** Connections that conntrack still lists after a restriction has ended them. */
import { expect, test } from 'vitest';
import type { Connection, ConnectionEnd, Denial, EgressDenial } from '../../../../src/api/applications.ts';
import { ContainerIndex } from '../../../../src/diagnose/connections/container-index.ts';
import { withoutEnded } from '../../../../src/diagnose/connections/denials.ts';
import { toIp } from '../../../../src/lib/net/ip.ts';
import { reported } from '../../agent/extras/applications/samples.ts';

const node = { id: 'a', name: 'host-a' };
const [WEB, DB, NAS] = [toIp('10.6.1.2'), toIp('10.6.1.3'), toIp('192.168.1.5')];
const index = new ContainerIndex({
  hosts: [],
  containers: Object.entries({ web: WEB, db: DB }).map(([service, address]) => ({
    ...reported(service, address),
    project: 'shop',
    service,
    node,
    stale: false,
  })),
});
const TRAFFIC = { protocol: 'tcp', port: 445 } as const;
const ATTEMPT = {
  ...TRAFFIC,
  network: 'shop',
  enforced: true,
  client: 'shop/web',
  from: WEB,
  packets: 1,
  ageSeconds: 90,
};
const BY_POLICY: Denial = { ...ATTEMPT, server: 'shop/db', to: DB, entries: [], missingEntry: 'web:445' };
const BY_EGRESS: EgressDenial = { ...ATTEMPT, project: 'shop', to: NAS, missingEntry: `${NAS}:445` };

function fromWeb(server: ConnectionEnd): Connection {
  const client = { kind: 'container', node, name: 'web', address: WEB } as const;
  return {
    ...TRAFFIC,
    client,
    server,
    publishedPort: null,
    outcome: 'established',
    count: 1,
    ageSeconds: null,
  };
}

test.each<[string, Denial | EgressDenial, readonly string[]]>([
  ['a policy', BY_POLICY, [NAS]],
  ['--egress', BY_EGRESS, [DB]],
  ['an audit', { ...BY_POLICY, enforced: false }, [DB, NAS]],
  ['a policy, of another port', { ...BY_POLICY, port: 80 }, [DB, NAS]],
  ["a policy, of the client address's last owner", { ...BY_POLICY, client: 'blog/web' }, [DB, NAS]],
  ["a policy, for the server address's last owner", { ...BY_POLICY, server: 'blog/db' }, [DB, NAS]],
])('after a denial by %s, the established connections are those to %3$j', (_, denial, servers) => {
  const connections = [
    fromWeb({ kind: 'container', node, name: 'db', address: DB }),
    fromWeb({ kind: 'external', node: null, name: null, address: NAS }),
  ];
  expect(withoutEnded(connections, [denial], index).map(({ server }) => server.address)).toEqual(servers);
});
