/** The links to the views, at the top of the page. They keep the search. */
import { type Content, h } from '../element.ts';
import { formatRoute, NO_DETAILS, NO_FILTER, type Route } from '../model/route.ts';

const VIEWS = [
  { view: 'applications', title: 'Applications' },
  { view: 'hosts', title: 'Hosts' },
] as const;

export function viewLinks(route: Route): Content {
  return VIEWS.map(({ view, title }) => {
    const href = formatRoute({ ...NO_FILTER, ...NO_DETAILS, view, q: route.q });
    return h('a', { href, 'aria-current': view === route.view && 'page' }, title);
  });
}
