/** Parses a request to the discovery socket. Pure. */
import { at, DecodeError } from '../../lib/text/strict-json.ts';
import { type Filter, parseFilters } from './filters.ts';

const SUPPORTED_VERSION: RegExp = /^1\.(2[4-9]|[34]\d|5[0-2])$/;
const VERSION_PREFIX: RegExp = /^\/v([\d.]+)(?=\/)/;

export interface ApiRequest {
  /** The URL's path without the API version. */
  readonly path: string;
  readonly filter: Filter;
  /** The most containers to list; infinite without a limit. */
  readonly limit: number;
  readonly sinceMs: number | null;
}

/** Parses the URL of a request. Throws DecodeError. */
export function parseRequest(url: string): ApiRequest {
  const [versionedPath = ''] = url.split('?', 1);
  const version = VERSION_PREFIX.exec(versionedPath)?.[1];
  if (version !== undefined && !SUPPORTED_VERSION.test(version)) {
    throw new DecodeError(`client version ${version} is not supported; use 1.24 to 1.52`);
  }

  const path = versionedPath.replace(VERSION_PREFIX, '');
  const query = new URLSearchParams(url.slice(versionedPath.length));
  const limit = numberOf(query, 'limit') ?? 0;
  return {
    path,
    filter: at('filters', parseFilters, query.get('filters')),
    limit: limit > 0 ? limit : Number.POSITIVE_INFINITY,
    sinceMs: path === '/events' ? startOfEventsMs(query) : null,
  };
}

function startOfEventsMs(query: URLSearchParams): number | null {
  if (query.get('until')) throw new DecodeError('"until" is not supported');
  const seconds = numberOf(query, 'since');
  return seconds === null ? null : seconds * 1_000;
}

function numberOf(query: URLSearchParams, name: string): number | null {
  const text = query.get(name);
  if (!text) return null;
  const value = Number(text);
  if (!Number.isFinite(value)) throw new DecodeError(`"${name}" is not a number`);
  return value;
}
