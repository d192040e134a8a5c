/** What must hold for the forwarded ports 80, 2222:22 and 7000/udp on any path. */
import { expect } from 'vitest';
import { request } from '../docker/shop.ts';
import { passes } from '../eventually.ts';
import { askUdp, CLIENT, DOWNLOAD_BYTES, type RealServers } from './forwarded-ports.ts';
import type { Host } from './lab.ts';
import { bind, isBlocked } from './sockets.ts';

export async function checkRealServers(
  client: Host,
  entry: Host,
  target: Host,
  servers: RealServers,
): Promise<void> {
  const isServed = async (): Promise<void> =>
    expect(await request(client, entry.address, 80)).toEqual([target.name, CLIENT]);
  await passes('nginx has started', isServed);
  expect(await servers.loggedDownload(client, entry.address)).toEqual([DOWNLOAD_BYTES, CLIENT]);
  expect(await servers.loggedLogin(client, entry.address, 2222)).toBe(CLIENT);
  const socket = await bind(client, CLIENT, 0);
  expect(await askUdp(socket, entry.address, 7000, 8_000, 20_000)).toContain(CLIENT);
  socket.close();
  for (const host of [entry, target]) {
    const ban = ['DOCKER-USER', '-s', CLIENT, '-j', 'DROP'];
    await host.run(['iptables', '-I', ...ban]);
    await passes('the agent has put its own jump first', async () =>
      expect(await host.run(['iptables', '-S', 'DOCKER-USER', '1'])).toContain('TSFLANNEL'),
    );
    expect(await isBlocked(client, entry.address, 80), `a ban on ${host.name}`).toBe(true);
    await host.run(['iptables', '-D', ...ban]);
    await isServed();
  }
}
