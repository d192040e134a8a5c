/** The input of all views. A view is a function from a `Screen` to a description of elements. */
import type { HostAnswer, RouteEntry } from '../../../api/answers.ts';
import type { Problem } from '../../../api/status.ts';
import type { NetworkView } from '../../network-view.ts';
import type { Snapshot } from '../model/changes.ts';
import type { Cluster } from '../model/cluster.ts';
import type { Flow } from '../model/flows.ts';
import type { Folding, Row } from '../model/folding.ts';
import type { Outdated } from '../model/freshness.ts';
import type { Layout, Link } from '../model/layout.ts';
import type { Route } from '../model/route.ts';
import type { Silences } from '../model/silence.ts';
import type { Query, Result } from '../server-client.ts';

/** The response to the query `host`. Only the host that serves the web UI has `routes`. */
export type HostDetails = HostAnswer & {
  readonly routes: readonly RouteEntry[] | null;
  /** The host's problems without those that another one causes. */
  readonly problems: readonly Problem[];
};

/** The diagnoses that a user can start. */
export type Diagnosis = 'why' | 'checks';

/** One run of a diagnosis. */
export interface Run {
  /** What is examined, such as `db:5432 from 10.5.1.2`. */
  readonly subject: string;
  readonly query: Query;
  /** Set once a connection has contradicted the result. It stays set, because connections are listed only for a while. */
  readonly isRefuted?: boolean;
  /** The result, when it arrived, and the cluster at the start; null while the diagnosis runs. */
  readonly end: { readonly result: Result<unknown>; readonly atMs: number; readonly before: Snapshot } | null;
}

export interface Screen {
  readonly route: Route;
  readonly network: NetworkView;
  readonly cluster: Cluster;
  /** The flow whose details are open. Its key differs from the route's once its outcome has changed. */
  readonly flow: Flow | undefined;
  /** The status of the host whose details, or whose container's details, are open; null until it has arrived. */
  readonly host: Result<HostDetails> | null;
  /** The latest diagnosis of each kind since the details were opened. */
  readonly runs: Readonly<Partial<Record<Diagnosis, Run>>>;
  /** Set while the data is not current. */
  readonly outdated: Outdated | null;
  readonly silences: Silences;
  /** The width of the view in pixels. */
  readonly width: number;
  /** Starts a diagnosis, in place of a running one of its kind. */
  diagnose(kind: Diagnosis, subject: string, query: Query): void;
  /** Lays out the map of an application, as close as possible to how it was last drawn. */
  layOut(application: string, nodes: readonly string[], links: readonly Link[]): Layout;
  /** Which of these applications are unfolded, given how they were last drawn. */
  fold(rows: readonly Row[]): Folding;
  /** Folds or unfolds an application at the user's request. */
  toggle(application: string): void;
}
