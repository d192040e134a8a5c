/** The forwarded ports for the web UI. Entry hosts that report the same state share a row. Pure. */

import { portStateText } from '../api/ports.ts';
import type { Status } from '../api/status.ts';
import { groupBy } from '../lib/collections/group-by.ts';

export interface PortView {
  readonly port: string;
  readonly entries: readonly string[];
  readonly tone: 'good' | 'warn' | 'bad';
  readonly text: string;
  readonly details: string;
}

const TONES = { served: 'good', unserved: 'bad', kept: 'warn', unknown: 'warn', target: 'warn' } as const;

export function portViews(
  hosts: readonly { readonly name: string; readonly status: Pick<Status, 'ports'> | null }[],
): readonly PortView[] {
  const reports = hosts.flatMap(({ name, status }) =>
    (status?.ports ?? []).map((port) => ({ name, ...port })),
  );
  return [...groupBy(reports, ({ port }) => port)].flatMap(([port, all]): readonly PortView[] => {
    const ofEntries = all.filter(({ state }) => state !== 'target');
    if (ofEntries.length === 0)
      return [{ port, entries: [], tone: 'warn', text: 'unknown', details: 'No entry host is responding.' }];
    return [...groupBy(ofEntries, (report) => `${portStateText(report)} ${report.reason}`).values()].map(
      (same) => {
        const [first] = same;
        const entries = same.map(({ name }) => name);
        return {
          port,
          entries,
          tone: TONES[first.state],
          text: portStateText(first),
          details: `${first.reason} ${first.fix}`.trim(),
        };
      },
    );
  });
}
