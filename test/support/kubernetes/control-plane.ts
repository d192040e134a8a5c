/** The control plane of a small Kubernetes from conda-forge's programs, on a plain lab host. It enforces RBAC. */
import { generateKeyPairSync } from 'node:crypto';
import { symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Program } from '../command.ts';
import { passes } from '../eventually.ts';
import type { Host } from '../lab/lab.ts';
import { repository } from '../repository.ts';

/** Where `need_kubernetes` of deploy/prepare/prepare.sh installs them. */
export const PROGRAMS = '/var/cache/tsflannel-kubernetes/bin';
/** Kubernetes takes long to start on a busy machine. */
export const START_MS = 300_000;
const TOKEN = 'lab';
const CONTROLLERS = [
  'daemonset',
  'endpointslice',
  'garbage-collector',
  'namespace',
  'node-ipam',
  'node-lifecycle',
  'root-ca-certificate-publisher',
  'serviceaccount',
].map((name) => `${name}-controller`);

export class ControlPlane {
  /** The text of a kubeconfig with all rights. */
  readonly kubeconfig: string;
  readonly host: Host;
  #apiServer: Program | null = null;

  /** Nodes get podCIDRs only if there is a `podNetwork`. */
  static async start(host: Host, podNetwork: string | null): Promise<ControlPlane> {
    const plane = new ControlPlane(host);
    const { privateKey } = generateKeyPairSync('ec', { namedCurve: 'P-256' });
    writeFileSync(plane.#path('accounts.key'), privateKey.export({ type: 'sec1', format: 'pem' }));
    writeFileSync(plane.#path('tokens'), `${TOKEN},admin,1,system:masters\n`);
    writeFileSync(plane.#path('kubeconfig'), plane.kubeconfig);
    symlinkSync(join(repository, 'deploy'), plane.#path('deploy'));
    host.start([`${PROGRAMS}/etcd`, `--data-dir=${plane.#path('etcd')}`]);
    await plane.startApiServer();
    const common = [`--kubeconfig=${plane.#path('kubeconfig')}`, '--leader-elect=false', '--secure-port=0'];
    host.start([`${PROGRAMS}/kube-scheduler`, ...common]);
    host.start([
      `${PROGRAMS}/kube-controller-manager`,
      ...common,
      `--controllers=${CONTROLLERS.join(',')}`,
      `--root-ca-file=${plane.#path('certificates/apiserver.crt')}`,
      // A busy machine must not look like a failed node.
      '--node-monitor-grace-period=1h',
      ...(podNetwork === null ? [] : ['--allocate-node-cidrs', `--cluster-cidr=${podNetwork}`]),
    ]);
    const hasAccount = (): Promise<string> => plane.kubectl('get serviceaccount default');
    await passes('pods can be created', hasAccount, START_MS);
    return plane;
  }

  private constructor(host: Host) {
    this.host = host;
    const cluster = { server: `https://${host.address}:6443`, 'insecure-skip-tls-verify': true };
    this.kubeconfig = JSON.stringify({
      apiVersion: 'v1',
      kind: 'Config',
      clusters: [{ name: 'lab', cluster }],
      users: [{ name: 'lab', user: { token: TOKEN } }],
      contexts: [{ name: 'lab', context: { cluster: 'lab', user: 'lab' } }],
      'current-context': 'lab',
    });
  }

  async startApiServer(): Promise<void> {
    this.#apiServer = this.host.start([
      `${PROGRAMS}/kube-apiserver`,
      '--etcd-servers=http://127.0.0.1:2379',
      `--advertise-address=${this.host.address}`,
      `--cert-dir=${this.#path('certificates')}`,
      `--token-auth-file=${this.#path('tokens')}`,
      '--authorization-mode=RBAC',
      `--service-account-key-file=${this.#path('accounts.key')}`,
      `--service-account-signing-key-file=${this.#path('accounts.key')}`,
      `--service-account-issuer=https://${this.host.address}`,
      '--service-cluster-ip-range=10.96.0.0/16',
      '--kubelet-preferred-address-types=InternalIP',
    ]);
    await passes('the API server is ready', () => this.kubectl('get --raw=/readyz'), START_MS);
  }

  async killApiServer(): Promise<void> {
    await this.#apiServer?.stop('SIGKILL');
  }

  /** Runs an administrator's shell lines, in a directory that has the clone's `deploy`. */
  shell(lines: string, input = ''): Promise<string> {
    const env = { KUBECONFIG: this.#path('kubeconfig'), KUBECACHEDIR: this.#path('cache') };
    const options = { env, input, cwd: this.host.directory, timeoutMs: START_MS };
    return this.host.run(['sh', '-ec', `PATH=${PROGRAMS}:$PATH\n${lines}`], options);
  }

  kubectl(line: string): Promise<string> {
    return this.shell(`kubectl ${line}`);
  }

  async apply(items: readonly object[]): Promise<void> {
    await this.shell('kubectl apply --filename=-', JSON.stringify({ apiVersion: 'v1', kind: 'List', items }));
  }

  #path(name: string): string {
    return join(this.host.directory, name);
  }
}
