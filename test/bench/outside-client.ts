/** The process that runs the clients for the comparison with etcd, outside of the members of either cluster. */
import { load } from './load.ts';
import type { ClientCalls } from './raft-calls.ts';
import { openClients } from './wire-client.ts';
import { serve } from './worker.ts';

serve<ClientCalls>({
  commits: async ({ protocol, port, ...options }) => {
    const client = await openClients(protocol, port, options.inFlight);
    const figures = await load(options, client.write);
    client.close();
    return figures;
  },
});
