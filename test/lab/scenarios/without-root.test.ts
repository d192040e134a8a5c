/** Agents of a user who has the capabilities of limits.md, and may not read root's files in /proc/net. */
import { chmodSync, chownSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { Agent, executable } from '../../support/lab/agent.ts';
import type { Host } from '../../support/lab/lab.ts';
import { useLab } from '../../support/lab/use-lab.ts';
import { NOBODY } from '../../support/nobody.ts';

const CAPABILITIES = '+net_admin,+net_raw,+bpf';
const AS_USER = [
  ...['setpriv', `--reuid=${NOBODY}`, `--regid=${NOBODY}`, '--clear-groups'],
  ...[`--inh-caps=${CAPABILITIES}`, `--ambient-caps=${CAPABILITIES}`],
];

class UserAgent extends Agent {
  constructor(host: Host, port: number) {
    super(host, executable(), {
      TSFLANNEL_DATA_DIR: join(host.directory, `data${port}`),
      TSFLANNEL_RUN_DIR: join(host.directory, `run${port}`),
      TSFLANNEL_SUBNET_FILE: join(host.directory, `${port}.env`),
      TSFLANNEL_PORT: `${port}`,
      TSFLANNEL_IFACE: 'eth0',
    });
  }

  override commandLine(args: readonly string[]): readonly string[] {
    return [...AS_USER, ...super.commandLine(args)];
  }
}

let host: Host;
let allocating: Agent;

useLab(async (lab) => {
  host = await lab.host('a', { l2: await lab.l2('x'), address: '10.99.1.11/24' });
  chmodSync(lab.directory, 0o755);
  chownSync(host.directory, NOBODY, NOBODY);
  allocating = new UserAgent(host, 6480);
});

test('an agent with the backend alloc is healthy', async () => {
  await allocating.init(['--backend', 'alloc', '--network', '10.22.0.0/16']);
  await allocating.shows({ health: 'healthy' });
});

test('an agent that programs the kernel starts beside it, and another one is refused', async () => {
  const routing = new UserAgent(host, 6481);
  await routing.init();
  await routing.shows({ health: 'healthy' });

  const refusal = await new UserAgent(host, 6482).refused(['init', '--network', '10.23.0.0/16']);
  expect(refusal).toMatchObject({ code: 'second-agent' });
});

test("down leaves the other agent's routes and rules alone", async () => {
  const { stdout } = await allocating.cli(['down', '--purge', '--yes']);
  expect(stdout).toContain('an agent with another data directory runs on this host');
});
