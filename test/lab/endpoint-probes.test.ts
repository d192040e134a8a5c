/** The sockets of endpoint probes and the handover table on a real kernel. A UDP socket stands in for WireGuard. */
import type { Socket } from 'node:dgram';
import { once } from 'node:events';
import { setImmediate as turn } from 'node:timers/promises';
import { afterAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { HANDOVER_TABLE, handoverTables } from '../../src/dataplane/endpoints/handover-table.ts';
import { type OnMessage, ProbeChannel } from '../../src/dataplane/endpoints/probe-channel.ts';
import { type Family, type Ip, toIp } from '../../src/lib/net/ip.ts';
import { tableText } from '../../src/linux/firewall/nft/nft-text.ts';
import { openSharedPortSocket, type SharedPortSocket } from '../../src/linux/sockets/shared-port-socket.ts';
import { passes } from '../support/eventually.ts';
import { inNamespace } from '../support/lab/in-namespace.ts';
import type { Host } from '../support/lab/lab.ts';
import { bind } from '../support/lab/sockets.ts';
import { useLab } from '../support/lab/use-lab.ts';
import { keyPair, PORT } from '../support/samples/sites.ts';

const DATA_MESSAGE = Buffer.of(4, 0, 0, 0);

describe.each<Family>([4, 6])('IPv%i', (family) => {
  const address = (host: number): Ip => toIp(family === 4 ? `10.99.1.${host}` : `fd00:99::${host}`);
  const at = (host: number, port = PORT) => ({ ip: address(host), port });
  let a: Host;
  let b: Host;
  let socketA: Socket;
  let socketB: Socket;

  useLab(async (lab) => {
    const l2 = await lab.l2('lan');
    const leg = (host: number) => ({ l2, address: `${address(host)}/${family === 4 ? 24 : 64}` });
    [a, b] = await Promise.all([lab.host('a', leg(1)), lab.host('b', leg(2))]);
    [socketA, socketB] = await Promise.all([bind(a, address(1), PORT), bind(b, address(2), PORT)]);
  });
  afterAll(() => {
    for (const socket of [socketA, socketB]) socket.close();
  });

  /** Sends a datagram from a to b, and resolves to the source that b sees. */
  async function sourceOf(payload: Buffer): Promise<unknown> {
    const delivery = once(socketB, 'message');
    socketA.send(payload, PORT, address(2));
    const [, { address: ip, port }] = await delivery;
    return { ip, port };
  }

  test("a probe is a valid datagram between the two hosts' WireGuard ports", async () => {
    const [keysA, keysB] = [keyPair(), keyPair()];
    const received: Parameters<OnMessage>[] = [];
    using channelA = new ProbeChannel(() => {});
    using channelB = new ProbeChannel((...message) => received.push(message));
    const setup = (host: number, own: typeof keysA, peer: typeof keysA) => ({
      keys: { ...own, presharedKey: null },
      peers: [peer.publicKey],
      ...{ port: PORT, interfaceIp: address(host), baseIp: toIp(`10.5.${host}.0`) },
    });
    inNamespace(a.netns, () => channelA.configure(setup(1, keysA, keysB)));
    inNamespace(b.netns, () => channelB.configure(setup(2, keysB, keysA)));
    await sourceOf(Buffer.concat([DATA_MESSAGE], 60));
    const message = { type: 'probe', id: 7, endpoint: at(9, 40_000) } as const;
    // The kernel gives the port's owner a copy only if the checksum is right.
    const copy = once(socketB, 'message');
    channelA.send({ publicKey: keysB.publicKey, to: at(2), isRelayed: false, message });
    await copy;
    await passes('the probe', async () => expect(received).toEqual([[keysA.publicKey, at(1), message]]));
  });

  test('a paused socket leaves its listener alone, and then reports the datagram that has waited', async () => {
    const payload = Buffer.from('wait');
    const onReadable = vi.fn(() => socket?.receive()?.payload.toString());
    const options = { local: at(2), magic: payload.readUInt32BE(), payloadBytes: payload.length, onReadable };
    const socket: SharedPortSocket | null = inNamespace(b.netns, () => openSharedPortSocket(options));
    onTestFinished(() => socket?.close());
    socket?.pause(3_600_000);
    await sourceOf(payload);
    await turn();
    await turn();
    expect(onReadable).not.toHaveBeenCalled();
    socket?.pause(0);
    await passes('the datagram', async () => expect(onReadable).toHaveReturnedWith('wait'));
  });

  test('during a handover, data from the old endpoint seems to come from the new one, until the kernel ends that', async () => {
    const tables = handoverTables([{ from: at(1), to: at(7, 40_000) }], PORT);
    const input = tables.map((table) => tableText(HANDOVER_TABLE, table)).join('');
    await passes('the handover', async () => {
      await b.run(['nft', '-f', '-'], { input: `flush ruleset\n${input}` });
      expect([await sourceOf(Buffer.from('tsfe')), await sourceOf(DATA_MESSAGE)]).toEqual([
        at(1),
        at(7, 40_000),
      ]);
    });
    await passes('the end of the handover', async () => expect(await sourceOf(DATA_MESSAGE)).toEqual(at(1)));
  });
});
