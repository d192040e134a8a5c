/**
 * Decides which members may propose each command. The sender is identified by its session, not by the content of the
 * command. A learner may act for itself only; everything else has to come from a voter. Pure.
 */
import { EXIT, type UserError, userError } from '../../lib/errors.ts';
import type { Proposal } from './command.ts';
import type { NodeId } from './members/node-id.ts';

export interface Sender {
  readonly nodeId: NodeId;
  readonly role: 'voter' | 'learner';
}

/** The refusal for a command that the sender may not propose, else null. The leader checks this before it proposes. */
export function authorize(command: Proposal, sender: Sender): UserError | null {
  if (command.kind === 'set-config' && command.by !== undefined && command.by !== sender.nodeId)
    return notYours(command.kind);
  if (sender.role === 'voter') return null;
  switch (command.kind) {
    case 'acquire':
    case 'renew':
    case 'update-attributes':
    case 'release':
    case 'member-update':
    case 'member-drain':
    case 'set-names':
    case 'set-labels':
    case 'change-labels':
    case 'change-identities':
    case 'set-publications':
    case 'assign-addresses':
    case 'network-confirm-removal':
    case 'member-remove':
      return command.nodeId === sender.nodeId ? null : notYours(command.kind);
    case 'bootstrap':
    case 'join':
    case 'rejoin':
    case 'member-role':
    case 'ephemeral-update':
    case 'ephemeral-expire':
    case 'token-create':
    case 'token-revoke':
    case 'reserve':
    case 'unreserve':
    case 'mark-absent':
    case 'set-config':
    case 'raise-level':
    case 'set-ca':
    case 'release-address':
    case 'network-create':
    case 'network-update':
    case 'network-remove':
    case 'port-add':
    case 'port-remove':
      return userError(
        'not-a-voter',
        EXIT.refused,
        `Only voters may request "${command.kind}", and this host is a learner.`,
        'Run the command on a voter; "tsflannel member ls" lists them.',
      );
  }
}

function notYours(kind: string): UserError {
  return userError(
    'not-yours',
    EXIT.refused,
    `This host is not allowed to request "${kind}" on behalf of another host.`,
    'Run the command on a voter; "tsflannel member ls" lists them.',
  );
}
