/**
 * Stores the options once they have led to an interface, so that a mistyped `--iface` does not spoil later starts, and again
 * when the agent has changed to another interface.
 */
import type { HostResources } from './host-resources.ts';

export async function storeOptions({ watcher, saveOptions, start }: HostResources): Promise<void> {
  let stored: string | null = null;
  const store = async (): Promise<void> => {
    if (watcher.selection === null || stored === (watcher.preferred ?? '')) return;
    stored = watcher.preferred ?? '';
    // A full disk must not keep the data plane down: this agent uses the given options, stored or not.
    await saveOptions().catch((error: unknown) => {
      start.log.error('options-not-saved', 'Cannot save the agent options.', { err: error });
    });
  };
  watcher.onChange(() => void store());
  await store();
}
