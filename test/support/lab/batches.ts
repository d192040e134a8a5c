/** Imitates a busy network card, which hands the kernel several packets at once. */
import { BlockingSocket, socketAddress } from './blocking-socket.ts';
import { inNamespace } from './in-namespace.ts';
import type { Host } from './lab.ts';
import type { Namespace } from './namespace.ts';

const POLL_NS = 125_000;
const MESSAGE = new Uint8Array(100);

/** Has the host's eth0 polled at intervals, until the result is disposed of. */
export async function receiveInBatches(host: Host, l2: Namespace): Promise<AsyncDisposable> {
  const port = `${host.name}-eth0`;
  const features = await l2.run(['ethtool', '--show-offload', port]);
  const hasTso = features.includes('tcp-segmentation-offload: on');
  const configure = async (isOn: boolean): Promise<void> => {
    // A veth is polled only with GRO, and only if its peer does not offload segmentation.
    await host.run(['ethtool', '--offload', 'eth0', 'gro', isOn ? 'on' : 'off']);
    if (hasTso) await l2.run(['ethtool', '--offload', port, 'tso', isOn ? 'off' : 'on']);
    const script = [
      'mount -t sysfs none /mnt',
      'cd /mnt/class/net/eth0',
      `echo ${isOn ? POLL_NS : 0} >gro_flush_timeout`,
      `echo ${isOn ? 2 : 0} >napi_defer_hard_irqs`,
    ];
    await host.run(['unshare', '--mount', 'sh', '-ec', script.join('; ')]);
  };
  await configure(true);
  return { [Symbol.asyncDispose]: () => configure(false) };
}

/** TCP connections that all send at the same time. This thread owns both ends. */
export class BusyConnections implements Disposable {
  readonly #clients: BlockingSocket[] = [];
  readonly #servers: BlockingSocket[] = [];

  constructor(
    client: Namespace,
    server: Namespace,
    to: { readonly ip: string; readonly port: number },
    count: number,
  ) {
    const address = socketAddress(to.ip, to.port);
    const listener = inNamespace(server.netns, () => BlockingSocket.listen(address));
    for (let opened = 0; opened < count; opened++) {
      this.#clients.push(inNamespace(client.netns, () => BlockingSocket.connect(address)));
      this.#servers.push(listener.accept());
    }
    listener.close();
  }

  /** Makes this many round trips on each connection. */
  exchange(rounds: number): void {
    for (let round = 0; round < rounds; round++) {
      for (const client of this.#clients) client.send(MESSAGE);
      for (const server of this.#servers) server.receive(MESSAGE);
      for (const server of this.#servers) server.send(MESSAGE);
      for (const client of this.#clients) client.receive(MESSAGE);
    }
  }

  [Symbol.dispose](): void {
    for (const socket of [...this.#clients, ...this.#servers]) socket.close();
  }
}
