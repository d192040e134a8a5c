/** Starts the extras (features beyond routing) of extra-list.ts, and passes each event to them in list order. */

import type { Problem } from '../../api/status.ts';
import { NOT_STRICT } from '../../dataplane/firewall/strict-forwarding.ts';
import { EXIT, messageOf, TsflannelError } from '../../lib/errors.ts';
import type { Log } from '../../lib/logging/log.ts';
import type { HostResources } from '../membership/host-resources.ts';
import { Parts } from '../parts.ts';
import type { AgentParts, ProvidedExtras, RunningExtras } from './agent-parts.ts';
import { Extra, type ExtraContext, type Notify } from './extra.ts';
import { EXTRAS, type ExtraDefinition } from './extra-list.ts';

type ParentAgent = AgentParts & { readonly log: Log };

export class ExtraRunner {
  /** What the running extras provide. Each extra fills in its fields as it starts. */
  readonly running = {
    strictForwarding: { current: NOT_STRICT },
    problems: (): readonly Problem[] => this.#started.flatMap(({ problems }) => problems),
    read: (field, read) => {
      const value = this.running[field];
      return value === undefined ? undefined : this.#providers.get(field)?.read(() => read(value));
    },
  } as RunningExtras;
  fatalError: TsflannelError | null = null;
  readonly #agent: ParentAgent;
  readonly #resources: HostResources;
  readonly #onFatal: (error: TsflannelError) => void;
  readonly #started: Extra[] = [];
  readonly #providers = new Map<keyof ProvidedExtras, Extra>();

  constructor(agent: ParentAgent, resources: HostResources, onFatal: (error: TsflannelError) => void) {
    this.#agent = agent;
    this.#resources = resources;
    this.#onFatal = onFatal;
  }

  readonly notify: Notify = (call) => {
    for (const extra of this.#started) if (this.fatalError === null) extra.notify(call);
  };

  /** Starts the extras of one stage, and returns them for closing. */
  start(stage: keyof typeof EXTRAS): Parts {
    const parts = new Parts();
    for (const definition of EXTRAS[stage]) {
      if (this.fatalError !== null) break;
      const extra = parts.add(this.#create(definition));
      this.#started.push(extra);
      extra.start();
      this.#sendCatalog(extra);
    }
    return parts;
  }

  /** Resolves when each extra is prepared for the first container, or has failed. */
  async prepare(): Promise<void> {
    const preparations: unknown[] = [];
    this.notify((hooks) => {
      const preparation = hooks.beforeReady?.();
      preparations.push(preparation);
      return preparation;
    });
    await Promise.allSettled(preparations);
  }

  #create({ name, start, isFatal }: ExtraDefinition): Extra {
    const { network, cluster, extras, log } = this.#agent;
    const shared = { network, cluster, extras, log, resources: this.#resources, notify: this.notify };
    const provided: Partial<ProvidedExtras> = this.running;
    const extra: Extra = new Extra({
      name,
      log,
      start: (parts) => {
        const provide: ExtraContext['provide'] = (field, value) => {
          this.#providers.set(field, extra);
          provided[field] = value;
          if (!isFatal) parts.add({ close: () => void delete provided[field] });
          return value;
        };
        return start({ ...shared, parts, provide });
      },
      onFatal: isFatal ? (error) => this.#endAgent(name, error) : null,
      onRestart: () => {
        this.#sendCatalog(extra);
        for (const missed of ['onEngine', 'onLeases', 'onReady'] as const)
          extra.notify((hooks) => hooks[missed]?.());
      },
    });
    return extra;
  }

  #sendCatalog(extra: Extra): void {
    const { services } = this.running;
    if (services) extra.notify((hooks) => hooks.onCatalog?.(services.catalog));
  }

  #endAgent(name: string, cause: unknown): void {
    const text = `The agent stops, because it cannot protect containers without the feature "${name}": ${messageOf(cause)}.`;
    const fix =
      "Start the agent again, and report this bug with the agent's log. Routes and rules stay in place.";
    this.fatalError ??= TsflannelError.of('feature-failed', EXIT.failed, text, fix, { cause });
    this.#onFatal(this.fatalError);
  }
}
