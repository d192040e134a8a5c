/** What the tests of the port commands read from hosts, and how they leave them. */
import type { PortDetails } from '../../../../../src/api/ports.ts';
import type { TestHost } from '../../../../support/in-process/test-host.ts';

/** The rules with which an entry forwards to other hosts. */
export function forwards({ nftables }: TestHost): readonly string[] {
  return nftables.items('tsflannel-ports', 'tsf-before-docker').filter((rule) => rule.includes(' dport '));
}

export function hasTunnel({ system }: TestHost): boolean {
  return system.kernel.link('flannel-ports') !== undefined;
}

export function listPorts(host: TestHost): Promise<readonly PortDetails[]> {
  return host.ask('portList', {});
}

export async function removeAllPorts(voter: TestHost): Promise<void> {
  const ports = (await listPorts(voter)).map(({ port }) => port);
  if (ports.length > 0) await voter.ask('portRemove', { ports });
}
