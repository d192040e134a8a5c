/** All that has happened in a run: the steps of the faults, the starts of containers, and the requests. */
import { closeSync, fstatSync, mkdirSync, openSync, readSync } from 'node:fs';
import { join } from 'node:path';
import { type Attempt, type Instance, nowMs, type Request } from './records.ts';

export interface Step {
  readonly atMs: number;
  readonly text: string;
}

/** A file to which containers append lines of JSON. */
class RecordFile<T> {
  readonly #path: string;
  readonly #records: T[] = [];
  #offset = 0;

  constructor(path: string) {
    this.#path = path;
  }

  read(): readonly T[] {
    const file = openSync(this.#path, 'a+');
    const added = Buffer.alloc(fstatSync(file).size - this.#offset);
    readSync(file, added, { position: this.#offset });
    closeSync(file);
    this.#offset += added.lastIndexOf('\n') + 1;
    for (const line of added.toString().split('\n').slice(0, -1)) this.#records.push(JSON.parse(line));
    return this.#records;
  }
}

export class History {
  /** The containers have it as /records. */
  readonly directory: string;
  readonly steps: Step[] = [];
  readonly #instances: RecordFile<Instance>;
  readonly #requests: RecordFile<Request>;
  readonly #attempts: RecordFile<Attempt>;

  constructor(directory: string) {
    mkdirSync(directory);
    this.directory = directory;
    this.#instances = new RecordFile(join(directory, 'instances'));
    this.#requests = new RecordFile(join(directory, 'requests'));
    this.#attempts = new RecordFile(join(directory, 'attempts'));
  }

  /** In the order of their starts. */
  instances(): readonly Instance[] {
    return this.#instances.read();
  }

  /** In the order of their ends. */
  requests(): readonly Request[] {
    return this.#requests.read();
  }

  /** In the order of their ends. */
  attempts(): readonly Attempt[] {
    return this.#attempts.read();
  }

  note(text: string): void {
    this.steps.push({ atMs: nowMs(), text });
  }
}
