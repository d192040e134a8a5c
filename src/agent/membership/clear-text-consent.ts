/**
 * Knows whether the cluster's `AllowUnencrypted` may lack the user's consent. The `init` of 2.0.0 set that key if it was
 * given only a backend. The replicated state does not show this, so only the host that ran `init` can warn of it.
 */
import { readSetupRecord, recordExplicitChoice } from '../../config/setup-record.ts';

export class ClearTextConsent {
  readonly #dataDir: string;
  readonly #reading: Promise<void>;
  #isInDoubt = false;

  constructor(dataDir: string, clusterId: string) {
    this.#dataDir = dataDir;
    this.#reading = readSetupRecord(dataDir).then((record) => {
      this.#isInDoubt =
        record?.clusterId === clusterId && record.request.transport === 'backend' && !record.isChoiceExplicit;
    });
  }

  get isInDoubt(): boolean {
    return this.#isInDoubt;
  }

  /** Ends the doubt permanently. Rejects with the system's error if setup.json cannot be written. */
  async confirm(): Promise<void> {
    await this.#reading;
    if (this.#isInDoubt) await recordExplicitChoice(this.#dataDir);
    this.#isInDoubt = false;
  }
}
