/**
 * Saves the agent's options once an interface has been found with them, so that a mistyped `--iface` is not kept for
 * later starts. Saves them again when the agent changes to another interface.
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
