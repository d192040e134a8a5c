/**
 * Remembers for each container whether its project and its allow-from label come from its image, in `image-labels.json`.
 * Only the image tells, and Docker can delete it while the container runs: with containerd's store, each rebuild does.
 */
import { isDeepStrictEqual } from 'node:util';
import { Worker } from '../../lib/async/worker.ts';
import { StateFile, type StateFormat } from '../../lib/files/state-file.ts';
import { boolean, list, openObject, optional } from '../../lib/text/strict-json.ts';
import { ID } from '../engine/engine-fields.ts';
import type { EngineContainer } from './containers.ts';

export interface LabelVerdict {
  /** Whether the container has all of Compose's labels from its image. */
  readonly inheritsProject: boolean;
  /** Whether it has its allow-from label from its image; left out without that label, or if that is unknown. */
  readonly inheritsAllowFrom?: boolean;
}

interface LabelVerdictsOptions {
  readonly path: string;
  /** What the Raft log tells about a container that has neither its image nor a verdict. */
  readonly logged: (container: EngineContainer) => LabelVerdict;
  readonly onError: (error: unknown) => void;
}

/** The most verdicts. A further container counts as never seen once its image is gone. */
const VERDICTS_MAX = 16_384;

export const VERDICTS_FORMAT: StateFormat<{
  readonly containers: readonly (LabelVerdict & { readonly id: string })[];
}> = {
  schema: openObject({
    containers: list(
      openObject({ id: ID, inheritsProject: boolean, inheritsAllowFrom: optional(boolean) }),
      VERDICTS_MAX,
    ),
  }),
  bytesMax: 8 << 20,
};

export class LabelVerdicts implements AsyncDisposable {
  readonly #logged: LabelVerdictsOptions['logged'];
  readonly #byId = new Map<string, LabelVerdict>();
  readonly #loaded: Promise<void>;
  readonly #saver: Worker;

  constructor({ path, logged, onError }: LabelVerdictsOptions) {
    const file = new StateFile(path, VERDICTS_FORMAT);
    this.#logged = logged;
    this.#loaded = file.read().then((content) => {
      for (const { id, ...verdict } of content?.containers ?? []) this.#byId.set(id, verdict);
    }, onError);
    const save = async (): Promise<void> => {
      await this.#loaded;
      const containers = [...this.#byId].map(([id, verdict]) => ({ id, ...verdict }));
      await file.update(containers.length === 0 ? null : { containers });
    };
    this.#saver = new Worker({ run: save, retryMs: 10_000, onError });
  }

  /** Returns and stores a container's verdict. `byImage` is what its image shows; null if the image cannot be read. */
  async decide(container: EngineContainer, byImage: LabelVerdict | null): Promise<LabelVerdict> {
    await this.#loaded;
    const stored = this.#byId.get(container.id);
    const verdict = byImage === null ? (stored ?? this.#logged(container)) : stricter(byImage, stored);
    // A container without an entry keeps its project, so most containers of Compose need none.
    const isNeeded = verdict.inheritsProject || verdict.inheritsAllowFrom !== undefined;
    if (isNeeded && (stored !== undefined || this.#byId.size < VERDICTS_MAX)) {
      this.#byId.set(container.id, verdict);
      if (!isDeepStrictEqual(verdict, stored)) this.#saver.wake();
    }
    return verdict;
  }

  /** Forgets the containers that the runtime no longer lists. */
  keepOnly(listed: readonly Pick<EngineContainer, 'id'>[]): void {
    if (this.#byId.size === 0) return;
    const gone = new Set(this.#byId.keys()).difference(new Set(listed.map(({ id }) => id)));
    for (const id of gone) this.#byId.delete(id);
    if (gone.size > 0) this.#saver.wake();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#saver.finish();
    await this.#saver.close();
  }
}

/** A label that was once found on the image stays the image's, even if the runtime describes that image without it. */
function stricter(byImage: LabelVerdict, stored: LabelVerdict | undefined): LabelVerdict {
  return {
    ...byImage,
    ...(stored?.inheritsProject && { inheritsProject: true }),
    ...(stored?.inheritsAllowFrom && { inheritsAllowFrom: true }),
  };
}
