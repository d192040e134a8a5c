/** The parts of the regular suite that deploy/verify.sh runs without `--full`. */
import { covers, type TestName } from './test-files.ts';

export interface Selection {
  readonly include: readonly TestName[];
  readonly exclude: readonly TestName[];
  /** What the summary calls the files that are left out. */
  readonly leftOut: string;
}

/**
 * The default run must end within five minutes on two cores, with the build and the lint. That allows about 600 seconds
 * for the sum of its files' durations. A file that starts a further program also needs it in deploy/verify.sh.
 */
const DEFAULT: Selection = {
  include: [
    'unit/',
    'integration/',
    'released/log',
    'released/stored/files',
    'released/stored/pending-move',
    'released/surface',
    'sim/paths',
    'sim/raft',
    'sim/storage/',
    'lab/kernel/',
    'lab/firewall/docker-matrix',
    'lab/firewall/host-firewall',
    'lab/firewall/rulesets',
    'lab/scenarios/paths',
    'lab/scenarios/quorum',
    'lab/scenarios/user-scenario',
    'lab/upgrade/upgrade',
    'docker/real-engine',
    'docker/spread-move',
  ],
  exclude: [
    'integration/agent/extras/failing-extras',
    'integration/agent/first-start',
    'integration/agent/kubernetes/',
    'integration/agent/membership/faulty-learner/',
    'integration/agent/membership/many-learners',
    'integration/agent/membership/missed-promotion',
    'integration/agent/membership/predecessor',
    'integration/agent/membership/rollback',
    'integration/agent/membership/running-pods',
    'integration/agent/membership/small-clusters/',
    'integration/agent/membership/voter-exchange',
    'integration/agent/network/cni-keeper',
    'integration/agent/operations/cluster/lost-response',
    'integration/agent/operations/ports/port-changes',
    'integration/agent/operations/ports/port-faults',
    'integration/agent/operations/reports/health-wait',
    'integration/agent/operations/reports/why-client',
    'integration/agent/operations/reports/why-named-network',
    'integration/agent/operations/reports/why-restricted',
    'integration/agent/operations/reports/why-sender',
    'integration/agent/operations/reports/why-server',
    'integration/agent/operations/reports/why-targets',
    'integration/agent/operations/teardown/forwarding-notice',
    'integration/cli/ordinary-size',
    'integration/cli/process',
    'integration/cli/uninstall',
    'integration/cluster/returning-hosts',
    'integration/dataplane/networks/protection',
    'integration/deploy',
    'integration/install-over-ssh',
    'integration/long-pieces',
    'integration/raft/package',
    'integration/raft/storage/level',
    'integration/raft/transport/peer-transport',
    'integration/raft/transport/waiting-peers',
    'integration/release/',
    'integration/services/policy/reuse',
    'integration/services/split-data',
    'integration/summary-reporter',
    'sim/storage/crash-points',
  ],
  leftOut: 'the slower test files',
};

const QUICK: Selection = {
  include: ['unit/', 'integration/first-cluster'],
  exclude: [],
  leftOut: 'the slower test files',
};

const UNPRIVILEGED: Selection = {
  include: [
    'unit/',
    'integration/',
    'released/log',
    'released/stored/',
    'released/surface',
    'sim/',
    'ui/bridge-note',
    'ui/layout',
    'ui/model',
    'ui/ports',
  ],
  exclude: [],
  leftOut: 'the test files that need root, Docker or a browser',
};

export const SELECTIONS: Readonly<Record<string, Selection>> = {
  default: DEFAULT,
  quick: QUICK,
  unprivileged: UNPRIVILEGED,
};

/** Parses a list such as `unprivileged,default`. A file runs if all of them have it, so the empty list is the full run. */
export function parseSelections(list = ''): readonly Selection[] {
  return list
    .split(',')
    .filter((name) => name !== '')
    .map((name) => {
      const selection = SELECTIONS[name];
      if (selection !== undefined) return selection;
      throw new Error(`There is no selection "${name}". Use one of: ${Object.keys(SELECTIONS).join(', ')}.`);
    });
}

export function selects({ include, exclude }: Selection, file: string): boolean {
  return include.some((name) => covers(name, file)) && !exclude.some((name) => covers(name, file));
}
