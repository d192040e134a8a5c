/**
 * The browser side of `tsflannel ui`: holds the state of the page, follows the server while the page is visible, and
 * redraws after every change. model/ has the logic and views/ the appearance, both without state.
 */
import type { Applications } from '../../api/applications.ts';
import { isFailing } from '../../api/connections.ts';
import type { NetworkView } from '../network-view.ts';
import { byId, render } from './dom.ts';
import { h } from './element.ts';
import { type Cluster, describeCluster } from './model/cluster.ts';
import { followFlow } from './model/flows.ts';
import { ALL_FOLDED, toggled, unfoldNotable } from './model/folding.ts';
import { type Feed, type Outdated, outdatedState } from './model/freshness.ts';
import type { Condition } from './model/health.ts';
import { overallCondition } from './model/impact.ts';
import { EMPTY_LAYOUT, type Layout, layOut } from './model/layout.ts';
import { detailsKey, formatRoute, parseRoute, type Route, viewUrl } from './model/route.ts';
import { containerKey } from './model/services.ts';
import { followSilences, type Silences } from './model/silence.ts';
import { ask, follow, poll, type Query, type Result, readNow } from './server-client.ts';
import { alerts } from './views/alerts.ts';
import { applicationsView } from './views/applications.ts';
import { details } from './views/details.ts';
import { diagnoseFlow, repeatWhy, withRefutation } from './views/diagnosis.ts';
import { viewLinks } from './views/header.ts';
import { hostsView } from './views/hosts.ts';
import { condition, outdatedNote } from './views/parts.ts';
import type { Diagnosis, HostDetails, Run, Screen } from './views/screen.ts';

const [main, panel, search] = [byId('view'), byId('details'), byId('search') as HTMLInputElement];
const NO_APPLICATIONS = describeCluster({
  hosts: [],
  containers: [],
  connections: [],
  truncated: false,
  restricted: false,
});

let route = parseRoute(location.hash);
let network: NetworkView | null = null;
let cluster: Cluster | null = null;
/** The state of each followed document (`view`, `applications`). Its last data stays on the page after a failure. */
const feeds = new Map<string, Feed>();
/** Whether the page was outdated when it was last drawn. */
let isDrawnOutdated = false;
let silences: Silences = new Map();
const layouts = new Map<string, Layout>();
let folding = ALL_FOLDED;

/** The state of the open details panel. */
interface Opened {
  host: Screen['host'];
  runs: Screen['runs'];
  /** Ends the request of each running diagnosis. */
  readonly requests: Map<Diagnosis, AbortController>;
  /** Ends the polling of the host's status; null while there is none. */
  polling: AbortController | null;
  hasFocused: boolean;
  /** The key of the flow for which `why` has run by itself, or '' if that was after its last attempt had expired. */
  diagnosedFlow: string | null;
}
const newlyOpened = (): Opened => ({
  host: null,
  runs: {},
  requests: new Map(),
  polling: null,
  hasFocused: false,
  diagnosedFlow: null,
});
let opened = newlyOpened();
/** The element that gets the focus back when the details are closed. */
let opener: Element | null = null;
let following = new AbortController();

function currentOutdated(): Outdated | null {
  return outdatedState([...feeds.values()], Date.now());
}

/** Redraws if the data has become outdated or current, and to count up its age. */
function drawAge(): void {
  if (isDrawnOutdated || currentOutdated() !== null) draw();
}

function draw(): void {
  const outdated = currentOutdated();
  isDrawnOutdated = outdated !== null;
  const state = stateOfPage(outdated);
  document.title = `${state.tone === 'bad' ? '! ' : ''}tsflannel: ${network?.hosts[network.here]?.name ?? ''}`;
  document.body.classList.toggle('with-details', detailsKey(route) !== '');
  render(byId('views'), viewLinks(route));
  render(byId('summary'), condition(state));
  const screen = currentScreen(outdated);
  const isReady = screen !== null && (cluster !== null || route.view === 'hosts');
  const view = route.view === 'hosts' ? hostsView : applicationsView;
  const focused = document.activeElement;
  render(main, [
    outdated !== null && h('div', { key: 'outdated', role: 'alert' }, outdatedNote(outdated, network)),
    isReady &&
      h('div', { class: outdated === null ? 'view' : 'view outdated' }, alerts(screen), view(screen)),
  ]);
  // Restore the focus, which a row loses when rendering moves it.
  if (focused instanceof HTMLElement && focused !== document.activeElement)
    focused.focus({ preventScroll: true });
  render(panel, isReady && details(screen));
  if (isReady) serveDetails(screen);
}

function stateOfPage(outdated: Outdated | null): Condition {
  if (outdated !== null) return { tone: 'bad', text: 'Not updating' };
  const state = network && overallCondition(network, cluster);
  // Without the connections, the page cannot know that nothing fails.
  if (state === null || (state.tone === 'good' && cluster === null))
    return { tone: 'stale', text: 'Querying the hosts…' };
  return state;
}

function currentScreen(outdated: Outdated | null): Screen | null {
  if (network === null) return null;
  const { host, runs } = opened;
  return {
    ...{ route, network, cluster: cluster ?? NO_APPLICATIONS, host, runs, outdated, silences, diagnose },
    flow: route.flow === '' ? undefined : followFlow(route.flow, cluster?.flows ?? []),
    width: main.clientWidth,
    layOut: (application, nodes, links) => {
      const layout = layOut(nodes, links, layouts.get(application) ?? EMPTY_LAYOUT);
      layouts.set(application, layout);
      return layout;
    },
    fold: (rows) => {
      folding = unfoldNotable(folding, rows, route.q.trim() !== '');
      return folding;
    },
    toggle: (application) => {
      folding = toggled(folding, application);
      draw();
    },
  };
}

/**
 * Sets up a newly opened details panel: focuses it, scrolls the selected box into view, polls the host's status, and
 * runs `why` for a failing flow, and again whenever its outcome changes or it is no longer listed.
 */
function serveDetails(screen: Screen): void {
  const { network, cluster, flow } = screen;
  const mine = opened;
  if (!mine.hasFocused) {
    panel.querySelector('aside')?.focus({ preventScroll: true });
    revealSelection();
  }
  mine.hasFocused = true;
  const host =
    network.hosts.find(({ name }) => name === route.host) ??
    cluster.containers.find((each) => containerKey(each) === route.container)?.node;
  if (host !== undefined && mine.polling === null && !document.hidden) {
    mine.polling = new AbortController();
    void poll<HostDetails>('host', { q: host.id }, mine.polling.signal, (result) => {
      mine.host = result;
      draw();
    });
  }
  const key = flow?.key ?? '';
  const isDue =
    mine.diagnosedFlow === null ? flow !== undefined && isFailing(flow) : key !== mine.diagnosedFlow;
  if (!isDue) return;
  mine.diagnosedFlow = key;
  if (flow === undefined) repeatWhy(screen);
  else diagnoseFlow(screen, flow);
}

/**
 * Scrolls the selected box into view, and then the clicked element, which matters more. Opening the details
 * narrows the view, so either may have moved out of sight.
 */
function revealSelection(): void {
  const clicked = opener?.isConnected && opener !== document.body ? opener : null;
  const box = (clicked?.closest('.application') ?? main).querySelector('.chosen');
  for (const element of [box, clicked]) element?.scrollIntoView({ block: 'nearest', inline: 'nearest' });
}

function diagnose(kind: Diagnosis, subject: string, query: Query): void {
  const mine = opened;
  const request = new AbortController();
  mine.requests.get(kind)?.abort();
  mine.requests.set(kind, request);
  const report = (end: Run['end']): void => {
    mine.runs = withRefutation({ ...mine.runs, [kind]: { subject, query, end } }, cluster ?? NO_APPLICATIONS);
    draw();
  };
  report(null);
  void runDiagnosis(kind, query, request.signal).then((end) => request.signal.aborted || report(end));
}

/**
 * Brings the page up to date, and then runs a diagnosis. Otherwise a change from just before the run would arrive after
 * it, and mark its result as old.
 */
async function runDiagnosis(kind: Diagnosis, query: Query, signal: AbortSignal): Promise<Run['end']> {
  const [view, applications] = await Promise.all([
    readNow<NetworkView>('view', signal),
    readNow<Applications>('applications', signal),
  ]);
  if (signal.aborted) return null;
  receiveView(view);
  receiveApplications(applications);
  // Keep the state of the start, because the diagnosis may miss a change while it runs.
  const before = network && { network, cluster: cluster ?? NO_APPLICATIONS };
  const result = await ask(kind, query, signal, 'diagnosis');
  return before && { result, atMs: Date.now(), before };
}

function show(next: Route): void {
  const before = route;
  route = next;
  if (search.value !== next.q) search.value = next.q;
  if (viewUrl(next) !== viewUrl(before)) {
    layouts.clear();
    // A search also unfolds what the user has folded.
    const isSearch = next.q !== before.q && next.q !== '';
    const chosen = [...folding.chosen].filter(([, isOpen]) => isOpen || !isSearch);
    folding = { ...ALL_FOLDED, chosen: new Map(chosen) };
    scrollTo(0, 0);
  }
  const hasOtherDetails = detailsKey(next) !== detailsKey(before);
  if (hasOtherDetails) {
    if (!panel.contains(document.activeElement) && detailsKey(next) !== '') opener = document.activeElement;
    opened.polling?.abort();
    for (const request of opened.requests.values()) request.abort();
    opened = newlyOpened();
  }
  draw();
  if (hasOtherDetails && detailsKey(next) === '')
    (opener as HTMLElement | null)?.focus({ preventScroll: true });
}

/** Polls the server only while the page is visible, so that a hidden page causes no load on the agents. */
function followWhileVisible(): void {
  following.abort();
  opened.polling?.abort();
  opened.polling = null;
  silences = new Map();
  if (document.hidden) return;
  following = new AbortController();
  void follow('view', following.signal, receiveView);
  void follow('applications', following.signal, receiveApplications);
  drawAge();
}

/** Records the result of a request for a followed document, and returns the document if it has sent one. */
function record<T>(name: string, result: Result<T | null>): T | null {
  if ('failure' in result) {
    feeds.set(name, { confirmedMs: feeds.get(name)?.confirmedMs ?? null, failure: result.failure });
    return null;
  }
  feeds.set(name, { confirmedMs: Date.now(), failure: null });
  return result.value;
}

function receiveView(result: Result<NetworkView | null>): void {
  const sent = record('view', result);
  network = sent ?? network;
  silences =
    network !== null && 'value' in result ? followSilences(silences, network, Date.now()) : new Map();
  if (sent !== null || silences.size > 0) draw();
  else drawAge();
}

function receiveApplications(result: Result<Applications | null>): void {
  const sent = record('applications', result);
  if (sent === null) drawAge();
  else {
    cluster = describeCluster(sent);
    opened.runs = withRefutation(opened.runs, cluster);
    draw();
  }
}

search.addEventListener('input', () => {
  const next = { ...route, q: search.value };
  history.replaceState(null, '', formatRoute(next));
  show(next);
});
addEventListener('keydown', (event) => {
  if (event.key === 'Escape' && event.target !== search) location.assign(viewUrl(route));
  if (event.key !== '/' || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  search.focus();
});
addEventListener('hashchange', () => show(parseRoute(location.hash)));
addEventListener('resize', draw);
// The matrix is a canvas, which does not follow the style sheet by itself.
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', draw);
document.addEventListener('visibilitychange', followWhileVisible);
setInterval(() => document.hidden || drawAge(), 1_000);
show(route);
followWhileVisible();
