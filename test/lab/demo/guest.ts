/**
 * A container of the demo, by an engine or without one: an address, and a namespace that programs run in. What a user
 * would type to run one is part of it, because the demo shows what it does.
 */

import type { Engine } from '../../support/docker/docker-engine.ts';
import type { Agent } from '../../support/lab/agent.ts';
import type { Lab } from '../../support/lab/lab.ts';
import { Namespace } from '../../support/lab/namespace.ts';

export interface Guest {
  /** The name of the host, which has no other container. */
  readonly host: string;
  readonly address: string;
  /** Null for a plain network namespace. */
  readonly engine: Engine | null;
  readonly namespace: Namespace;
  /** The words that a user types before a command to run it here: `docker exec box-a`, or `ip netns exec ...`. */
  readonly prompt: readonly string[];
  /** Runs a program in the container, and resolves with its output. */
  readonly run: (argv: readonly string[]) => Promise<string>;
}

/** A namespace that is known by a process in it and not by name. */
class ProcessNamespace extends Namespace {
  readonly #pid: number;

  constructor(name: string, pid: number) {
    super(name, `/proc/${pid}/ns/net`);
    this.#pid = pid;
  }

  override command(argv: readonly string[]): readonly string[] {
    return ['nsenter', `--target=${this.#pid}`, '--net', ...argv];
  }
}

export async function plainGuest(lab: Lab, agent: Agent): Promise<Guest> {
  const container = await agent.container(lab);
  const prompt = ['ip', 'netns', 'exec', container.netns];
  return {
    host: agent.host.name,
    address: container.address,
    engine: null,
    namespace: container,
    prompt,
    run: (argv) => container.run(argv),
  };
}

export async function engineGuest(engine: Engine, host: string): Promise<Guest> {
  const name = `box-${host}`;
  const { pid, address } = await engine.runContainer(name);
  return {
    host,
    address,
    engine,
    namespace: new ProcessNamespace(name, pid),
    prompt: ['docker', 'exec', name],
    run: (argv) => engine.docker(['exec', name, ...argv]),
  };
}
