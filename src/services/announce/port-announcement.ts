/**
 * Announces which forwarded ports this host's containers publish. No feature level is checked, because a cluster that
 * has a forwarded port already has the required level. Pure.
 */
import { isDeepStrictEqual } from 'node:util';
import { problem } from '../../api/problems/catalogue.ts';
import { loggedList } from '../../cluster/state/containers/host-list.ts';
import { allowedPublications } from '../../cluster/state/ports/port-commands.ts';
import { messageOf } from '../../lib/errors.ts';
import type { Announcement } from './announcer.ts';

export const PORT_ANNOUNCEMENT: Announcement = {
  plan(nodeId, { own }, state) {
    const logged = loggedList(state, nodeId).publications;
    const publications = allowedPublications(state, nodeId, own?.publications ?? logged);
    if (isDeepStrictEqual(publications, logged)) return { proposals: [], withheld: null };
    return { proposals: [{ kind: 'set-publications', nodeId, publications }], withheld: null };
  },
  problems: (_, { error }) =>
    error === null ? [] : [problem('ports-not-stored', { reason: messageOf(error) })],
};
