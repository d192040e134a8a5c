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

/** The Compose projects on the enforced network. Each has one container on each host. */
export const PROJECTS = ['red', 'blue'] as const;

export interface Tenant {
  readonly project: string;
  readonly host: string;
}

/** A connection on the enforced network. */
export interface Attempt {
  readonly client: Tenant;
  readonly startMs: number;
  /** Null if the connection failed. */
  readonly server: Tenant | null;
}

/** The service of `site` has a replica on each host, and that of `admin` only one. */
export function isInService({ application, host }: Pick<Instance, 'application' | 'host'>): boolean {
  return application === 'site' || host === 'c';
}

export function nowMs(): number {
  return Math.round(uptime() * 1000);
}
