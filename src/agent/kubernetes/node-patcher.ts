/** Writes this node's annotations and its condition NetworkUnavailable. flannel's role allows both through `nodes/status`. */
import { pause } from '../../lib/async/poll.ts';
import { Worker } from '../../lib/async/worker.ts';
import { type ApiClient, ApiError } from './api/client.ts';
import { retryPauseMs } from './api/retry.ts';
import { ANNOTATIONS, type Annotations, type KubeNode } from './node-object.ts';

/** The time without a patch after which the next patch is sent at once. */
const QUIET_MS = 15_000;

export interface PatchGoal {
  /** The Node as the watch has last shown it. */
  readonly node: KubeNode;
  readonly annotations: Annotations;
  readonly isNetworkUp: boolean;
}

export class NodePatcher {
  readonly #client: Pick<ApiClient, 'patch'>;
  readonly #prefix: string;
  readonly #onChange: () => void;
  readonly #worker: Worker;
  #goal: PatchGoal | null = null;
  #error: ApiError | null = null;
  #recentPatches = 0;
  #patchedAtMs = 0;

  /** Calls `onChange` when `error` has changed. */
  constructor(client: Pick<ApiClient, 'patch'>, annotationPrefix: string, onChange: () => void) {
    this.#client = client;
    this.#prefix = annotationPrefix;
    this.#onChange = onChange;
    this.#worker = new Worker({
      run: (signal) => this.#patch(signal),
      onError: (bug) => {
        throw bug;
      },
    });
  }

  /** Why the Node could not be patched; null if it needs no patch, or the last one succeeded. */
  get error(): ApiError | null {
    return this.#error;
  }

  /** Sets what the Node should have; null while there is no Node that can be patched. */
  setGoal(goal: PatchGoal | null): void {
    this.#goal = goal;
    this.#worker.wake();
  }

  close(): Promise<void> {
    return this.#worker.close();
  }

  async #patch(signal: AbortSignal): Promise<void> {
    const goal = this.#goal;
    const patch = goal && patchFor(goal, this.#prefix);
    if (goal === null || patch === null) return this.#setError(null);
    try {
      await this.#client.patch(`/api/v1/nodes/${goal.node.name}/status`, patch, signal);
      this.#setError(null);
    } catch (error) {
      if (!(error instanceof ApiError) || signal.aborted) throw error;
      this.#setError(error);
      this.#worker.wake();
    }
    // Successful patches back off too: another program may undo each patch, and every node sees each change.
    const wasQuiet = performance.now() - this.#patchedAtMs > QUIET_MS;
    this.#recentPatches = wasQuiet ? 1 : this.#recentPatches + 1;
    this.#patchedAtMs = performance.now();
    await pause(retryPauseMs(this.#recentPatches, this.#error?.retryAfterMs), signal);
  }

  #setError(error: ApiError | null): void {
    if (error?.message === this.#error?.message) return;
    this.#error = error;
    this.#onChange();
  }
}

/** The next patch that brings the Node closer to the goal; null if it needs no change. */
function patchFor({ node, annotations, isNetworkUp }: PatchGoal, prefix: string): object | null {
  const changed = ANNOTATIONS.filter((key) => annotations[key] !== node.annotations[key]);
  if (changed.length > 0) {
    // Null deletes an annotation.
    const entries = changed.map((key) => [prefix + key, annotations[key] ?? null]);
    return { metadata: { annotations: Object.fromEntries(entries) } };
  }
  if (!isNetworkUp || !node.needsCondition) return null;
  const now = new Date().toISOString();
  const condition = {
    type: 'NetworkUnavailable',
    status: 'False',
    reason: 'TsflannelIsUp',
    message: 'tsflannel has set up the pod network on this node',
    lastHeartbeatTime: now,
    lastTransitionTime: now,
  };
  return { status: { conditions: [condition] } };
}
