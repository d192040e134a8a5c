/** Starts agents for the command line: by `init`, by `join`, or by `agent` on a host that is a member. */

import { DEFAULT_PORT } from '../config/limits.ts';
import type { AgentStart, Launcher, Ready, Running } from '../control/local-api.ts';
import { openHostResources } from '../membership/host-resources.ts';
import { checkInit, initCluster } from '../membership/init.ts';
import { joinExisting } from '../membership/join.ts';
import { requireMember } from '../membership/life.ts';
import { loadLife, readyFacts, running, startMember } from '../membership/member-start.ts';
import { FAMILIES } from '../net/ip.ts';
import { onDisk } from './disk-fault.ts';

export const launcher: Launcher = {
  check: (options) => onDisk(options.dataDir, checkInit(options)),
  init: (options) => onDisk(options.dataDir, initCluster(options)),
  join: (options) => onDisk(options.dataDir, joinExisting(options)),
  agent: (options) => onDisk(options.dataDir, runAgent(options)),
};

async function runAgent(options: AgentStart): Promise<Running<Ready>> {
  const resources = await openHostResources(options, { joins: null, peers: [], families: FAMILIES });
  try {
    const member = requireMember(await loadLife(options.dataDir));
    const contacts = options.contacts.map(({ ip, port }) => ({ host: ip, port: port ?? DEFAULT_PORT }));
    const agent = await startMember(resources, member, contacts);
    return running(agent, () => readyFacts(agent, resources));
  } catch (error) {
    await resources.close();
    throw error;
  }
}
