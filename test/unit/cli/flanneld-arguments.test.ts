/** `agent` takes the arguments and the environment of kube-flannel's DaemonSets. */
import { expect, test } from 'vitest';
import type { AgentStart } from '../../../src/agent/control/local-api.ts';
import { EXIT, TsflannelError } from '../../../src/lib/errors.ts';
import { useFakeHost } from '../../support/cli-harness.ts';
import { unexpected } from '../../support/samples/cli.ts';

const host = useFakeHost();

/** What the launcher gets; undefined if the command line is rejected. */
async function startOf(
  words: string,
  environment: Record<string, string> = {},
): Promise<AgentStart | undefined> {
  let start: AgentStart | undefined;
  const agent = async (options: AgentStart): Promise<never> => {
    start = options;
    throw TsflannelError.of('interrupted', EXIT.failed, 'The test has the options.', '');
  };
  await host.run(words, {
    environment,
    launcher: async () => ({ check: unexpected, init: unexpected, join: unexpected, agent }),
  });
  return start;
}

test("takes Go's forms of options, and ignores the options for logs and etcd", async () => {
  const words =
    'agent -ip-masq=true -kube-subnet-mgr -v 5 --v=2 -iface eth1 --iface=eth2 --etcd-prefix=/x --kube-api-url=';
  expect(await startOf(`${words} --set-node-network-unavailable=false`)).toMatchObject({
    flags: { 'ip-masq': ['true'], iface: ['eth1', 'eth2'] },
    kubernetes: {
      apiUrl: null,
      setsNetworkCondition: false,
      netConfigPath: '/etc/kube-flannel/net-conf.json',
    },
  });
});

test("FLANNELD_* yields to options and to TSFLANNEL_*, and a Service's variable is ignored", async () => {
  const start = await startOf('agent --iface eth1', {
    FLANNELD_KUBE_SUBNET_MGR: 'true',
    FLANNELD_IFACE: 'eth2',
    FLANNELD_IP_MASQ: 'true',
    FLANNELD_HEALTHZ_PORT: '1',
    TSFLANNEL_HEALTHZ_PORT: '2',
    TSFLANNEL_PORT: 'tcp://10.96.0.7:80',
  });
  expect(start).toMatchObject({
    flags: { iface: ['eth1'], 'ip-masq': ['true'], 'healthz-port': ['2'] },
    kubernetes: { apiUrl: null },
  });
});

test.each(['agent', 'agent --kube-subnet-mgr=false'])('"%s" ignores FLANNELD_*', async (words) => {
  const start = await startOf(words, { FLANNELD_IFACE: 'eth2' });
  expect(Object.keys(start?.flags ?? {})).toEqual(['subnet-file']);
  expect(start?.kubernetes).toBeUndefined();
});

test.each([
  ['example.com', 'example.com/'],
  ['example.com/net', 'example.com/net-'],
  ['example.com/net-', 'example.com/net-'],
  ['example.com/a/b', undefined],
])('the annotation prefix %s becomes %s', async (given, prefix) => {
  const start = await startOf(`agent --kube-subnet-mgr --kube-annotation-prefix ${given}`);
  expect(start?.kubernetes?.annotationPrefix).toBe(prefix);
});
