/**
 * A rented server, the only voter, with the DNS name vps.example.org, and machines at home. The router runs the name server.
 *
 *     vps 203.0.113.10, spare 203.0.113.99 ── internet ── homes 192.0.2.x
 */
import { dirname, join } from 'node:path';
import type { Program } from '../command.ts';
import { Agent, executable } from './agent.ts';
import { Home } from './home.ts';
import type { Host, Lab } from './lab.ts';

export const SERVER_NAME = 'vps.example.org';
const GATEWAY = '192.0.2.1';

export interface RentedServer {
  readonly vps: Agent;
  readonly spare: Agent;
  home(name: string, publicIp: string): Promise<Home>;
  /** Adds a machine that uses the name server. */
  machine(home: Home, name: string, number: number): Promise<Agent>;
  /** Lets the name server give this address for SERVER_NAME. */
  publish(address: string): Promise<void>;
  /** Kills the server's agent, and starts it at another address. */
  move(address: string): Promise<void>;
}

export async function rentedServer(lab: Lab): Promise<RentedServer> {
  const [rented, wan] = await Promise.all([lab.l2('rented'), lab.l2('wan')]);
  const internet = await lab.router('internet', [
    { l2: rented, address: '203.0.113.1/24' },
    { l2: wan, address: `${GATEWAY}/24` },
  ]);
  const server = (name: string, address: string): Promise<Host> =>
    lab.host(name, { l2: rented, address: `${address}/24`, gateway: '203.0.113.1' });
  const vps = new Agent(await server('vps', '203.0.113.10'));
  let nameServer: Program | undefined;
  return {
    vps,
    spare: new Agent(await server('spare', '203.0.113.99')),
    home: (name, publicIp) => Home.create(lab, name, { wan, gateway: GATEWAY, publicIp }),
    async machine(home, name, number) {
      const host = await home.host(name, number);
      host.resolvConf(`nameserver ${GATEWAY}\n`);
      return new Agent(host);
    },
    async publish(address) {
      await nameServer?.stop('SIGKILL');
      const program = join(dirname(executable()), '..', 'test', 'support', 'dns-server.js');
      nameServer = internet.start([process.execPath, program, GATEWAY, `${SERVER_NAME}=${address}`]);
      await nameServer.line(/^listening$/);
    },
    async move(address) {
      await vps.kill();
      await vps.host.configure([
        'address flush dev eth0 scope global',
        `address add ${address}/24 dev eth0`,
        'route replace default via 203.0.113.1',
      ]);
      await vps.agent();
    },
  };
}

/** The arguments of the first tsflannel command that a piece of advice quotes. */
export function quotedCommand(advice: string): readonly string[] {
  const command = /"tsflannel ([^"]+)"/.exec(advice)?.[1];
  if (command === undefined) throw new Error(`no command in: ${advice}`);
  return command.split(' ');
}
