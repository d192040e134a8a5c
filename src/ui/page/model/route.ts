/** What the page shows, as the fragment of its URL: `#/hosts?host=db-1`. Pure. */

const FIELDS = ['q', 'network', 'app', 'host', 'container', 'service', 'flow'] as const;

/**
 * The state of the web UI. `q`, `network` and `app` filter the view. `host`, `container`, `service` or `flow` names
 * the item whose details are open. An unset field is ''.
 */
export type Route = { readonly view: 'applications' | 'hosts' } & Readonly<
  Record<(typeof FIELDS)[number], string>
>;

export const NO_DETAILS = { host: '', container: '', service: '', flow: '' } as const;
export const NO_FILTER = { q: '', network: '', app: '' } as const;

export function parseRoute(fragment: string): Route {
  const [, view, query] = /^#\/(\w*)\??(.*)$/s.exec(fragment) ?? [];
  const given = new URLSearchParams(query);
  const route = { ...NO_FILTER, ...NO_DETAILS, view: view === 'hosts' ? view : 'applications' } as const;
  return { ...route, ...Object.fromEntries(FIELDS.map((field) => [field, given.get(field) ?? ''])) };
}

export function formatRoute(route: Route): string {
  const query = new URLSearchParams(FIELDS.flatMap((field) => (route[field] ? [[field, route[field]]] : [])));
  return `#/${route.view}${query.size === 0 ? '' : '?'}${`${query}`.replaceAll('%2F', '/')}`;
}

/** The URL that opens the details of one thing, and keeps the view and its filter. */
export function detailsUrl(route: Route, kind: keyof typeof NO_DETAILS, key: string): string {
  return formatRoute({ ...route, ...NO_DETAILS, [kind]: key });
}

/** Identifies the open details; '' if there are none. */
export function detailsKey({ host, container, service, flow }: Route): string {
  return host + container + service + flow;
}

/** The URL of the view with its filter, without details. */
export function viewUrl(route: Route): string {
  return formatRoute({ ...route, ...NO_DETAILS });
}
