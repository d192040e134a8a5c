/** What the containers write down for the test. All times are the machine's uptime, which all hosts share. */
import { uptime } from 'node:os';

export const APPLICATIONS = ['site', 'admin'] as const;
export type Application = (typeof APPLICATIONS)[number];

/** How a client finds an application. */
export const LOOKUPS = ['service', 'dns', 'discovery'] as const;
export type Lookup = (typeof LOOKUPS)[number];

export const PORT = 8080;

/** One run of an application's container. It sends this as its response. */
export interface Instance {
  readonly application: Application;
  readonly host: string;
  readonly address: string;
  readonly startMs: number;
}

export interface Request {
  /** The client's host. */
  readonly host: string;
  readonly application: Application;
  readonly lookup: Lookup;
  readonly startMs: number;
  /** The result of the lookup. */
  readonly addresses: readonly string[];
  /** Null if the request failed. */
  readonly responder: Instance | null;
}

export function nowMs(): number {
  return Math.round(uptime() * 1000);
}
