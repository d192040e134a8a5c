/** Parses Docker's events. Pure. */
import { DecodeError, Fields, number } from '../../lib/text/strict-json.ts';
import { signalNumber } from '../containers/containers.ts';
import { optionalField, section, word } from './engine-fields.ts';

export interface EngineEvent {
  readonly type: string;
  readonly action: string;
  /** The id of the container or network that the event is about. */
  readonly actor: string;
  /** The actor's name; empty if the event has none. */
  readonly name: string;
  /** The id of the container that is affected; null if there is none. */
  readonly container: string | null;
  /** The signal of a `kill` event; otherwise 0. */
  readonly signal: number;
  /** When it happened, by the wall clock; left out if the event does not say. */
  readonly atMs?: number;
}

/** Parses the JSON text of an event; undefined if it cannot be read. */
export function parseEvent(json: string): EngineEvent | undefined {
  try {
    const fields = new Fields(JSON.parse(json));
    const actorFields = section(fields, 'Actor');
    const actor = optionalField(actorFields, 'ID', word) ?? '';
    const attributes = section(actorFields, 'Attributes');
    const type = fields.get('Type', word);
    const container = (type === 'container' ? actor : optionalField(attributes, 'container', word)) || null;
    const name = optionalField(attributes, 'name', word) ?? '';
    const signal = signalNumber(optionalField(attributes, 'signal', word) ?? '');
    const action = fields.get('Action', word);
    const atNs = optionalField(fields, 'timeNano', number);
    return { type, action, actor, name, container, signal, ...(atNs && { atMs: atNs / 1e6 }) };
  } catch (error) {
    if (error instanceof DecodeError || error instanceof SyntaxError) return undefined;
    throw error;
  }
}
