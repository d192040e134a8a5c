/**
 * A network inside one process, for examples and tests. Messages arrive in order, one turn of the event loop later;
 * replicas can be isolated. The simulator offers networks that lose, duplicate and delay messages.
 */
import type { Message } from '../core/messages.ts';
import type { ReplicaId } from '../core/types.ts';
import { NO_POSITION } from './rollback-detection.ts';
import type { Transport } from './transport.ts';

export class MemoryNetwork {
  /** All messages ever sent, delivered or not. */
  readonly sent: Message[] = [];
  readonly #handlers = new Map<ReplicaId, (message: Message) => void>();
  readonly #isolated = new Set<ReplicaId>();

  /** Drops all messages from and to this replica from now on. */
  isolate(id: ReplicaId): void {
    this.#isolated.add(id);
  }

  /** Ends the isolation of all replicas. */
  heal(): void {
    this.#isolated.clear();
  }

  /** The transport of one replica. */
  transport(id: ReplicaId): Transport {
    const handlers = this.#handlers;
    const close = async (): Promise<void> => {
      handlers.delete(id);
    };
    return {
      get onMessage() {
        return handlers.get(id) ?? (() => undefined);
      },
      set onMessage(handler) {
        handlers.set(id, handler);
      },
      onReachable: () => undefined,
      // This network does not detect disks that were replaced by an older copy.
      position: () => NO_POSITION,
      recall: () => undefined,
      onSeen: () => undefined,
      onRolledBack: () => undefined,
      send: (message) => this.#carry(message),
      close,
      [Symbol.asyncDispose]: close,
    };
  }

  #carry(message: Message): void {
    this.sent.push(message);
    setImmediate(() => {
      if (this.#isolated.has(message.from) || this.#isolated.has(message.to)) return;
      this.#handlers.get(message.to)?.(message);
    });
  }
}
