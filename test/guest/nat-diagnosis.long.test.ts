/** What the commands tell a user about a server, `vps`, and two hosts behind routers that pick random ports. */
import { expect, test } from 'vitest';
import { passes, until } from '../support/eventually.ts';
import { Agent } from '../support/lab/agent.ts';
import { configFile, healthy } from '../support/lab/cluster.ts';
import { Home } from '../support/lab/home.ts';
import type { Namespace } from '../support/lab/namespace.ts';
import { dropOnHost } from '../support/lab/packet-drops.ts';
import { reaches } from '../support/lab/probes.ts';
import { useLab } from '../support/lab/use-lab.ts';

const PATIENCE_MS = 90_000;

let internet: Namespace;
let vps: Agent;
let c: Agent;
let e: Agent;

useLab(async (lab) => {
  const [centre, wan] = [await lab.l2('centre'), await lab.l2('provider')];
  internet = await lab.router('internet', [
    { l2: centre, address: '203.0.113.1/24' },
    { l2: wan, address: '192.0.2.1/24' },
  ]);
  const atHome = async (name: string, publicIp: string): Promise<Agent> => {
    const home = await Home.create(lab, `h${name}`, { wan, gateway: '192.0.2.1', publicIp, ports: 'random' });
    return new Agent(await home.host(name, 50));
  };
  vps = new Agent(await lab.host('vps', { l2: centre, address: '203.0.113.10/24', gateway: '203.0.113.1' }));
  [c, e] = [await atHome('c', '192.0.2.10'), await atHome('e', '192.0.2.20')];
  const network = { Network: '10.5.0.0/16', Encryption: 'wireguard' };
  const { token } = await vps.init(['--config', configFile(vps.host, network)]);
  for (const agent of [c, e]) await agent.join(token, [vps.host.address]);
});

/** Waits until the output of a command has all these phrases, wherever its lines break. */
function prints(agent: Agent, command: string, ...phrases: readonly string[]): Promise<void> {
  const check = async (): Promise<void> => {
    const { stdout } = await agent.cli(command.split(' '));
    for (const phrase of phrases) expect(stdout.replace(/\s+/g, ' ')).toContain(phrase);
  };
  return passes(`"${command}" prints ${phrases.join(', ')}`, check, PATIENCE_MS);
}

test('every command names the relay, and the cluster is healthy', async () => {
  await prints(c, 'status', '192.0.2.20 (NAT)', 'relayed by vps');
  await healthy([vps, c, e]);
  await prints(c, 'paths', 'e is behind NAT; the tunnel is relayed by vps');
  await prints(c, 'ping e --count 1', 'path wireguard, relayed by vps');
  await prints(c, 'why e', 'wireguard, relayed by vps', 'behind NAT');
  await prints(c, 'doctor', 'vps relays the traffic to e');
  await prints(vps, 'status --all', '1 relayed by vps');
  await until('vps counts relayed bytes', async () => ((await vps.status()).relayedBytes ?? 0) > 0);
});

test("relaying continues after the relay's agent is killed", async () => {
  await vps.kill();
  await reaches(c.host, e.tunnelAddress);
});

test('a relay that refuses is named as the cause', async () => {
  await vps.agent(['--no-relay']);
  await prints(c, 'why e', 'Hosts c and e are both behind NAT', 'Restart the agent on vps with --relay');
  await vps.restart(['--relay']);
  await prints(c, 'status', 'relayed by vps');
});

test("the public host's closed port is named as the cause, and then the unreachable relay", async () => {
  await dropOnHost(internet, 'forward', ['udp dport 51820']);
  await prints(c, 'status', 'do not reach UDP port 51820 of vps', 'no relay is reachable (vps)');
});

test('down removes the rules', async () => {
  expect((await vps.cli(['down', '--yes'])).code).toBe(0);
  expect(await vps.host.run(['nft', 'list', 'ruleset'])).not.toMatch(/tsflannel-relay|51820/);
});
