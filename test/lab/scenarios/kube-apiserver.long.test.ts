/** The cases of the Node watch against a real kube-apiserver, with flannel's role. */
import { afterAll, beforeAll } from 'vitest';
import { testAgainst } from '../../support/kubernetes-api/cases.ts';
import { RealApiServer } from '../../support/kubernetes-api/real-server.ts';

const server = new RealApiServer();

beforeAll(() => server.start());
afterAll(() => server.stop());

testAgainst(async () => {
  await server.deleteAllNodes();
  return server;
});
