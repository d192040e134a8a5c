/** Problems of the agent on this host: its start, its interface and its files. */

import { define } from './definition.ts';

export const AGENT_PROBLEMS = {
  'no-lease': define({
    title: 'Host has no subnet',
    severity: 'error',
    check: 'D23',
    explainedBy: ['no-quorum'],
    examples: [{ name: 'web-1' }],
    text: ({ name }) => `Host ${name} has no subnet yet.`,
    fix: () => 'Wait for it with "tsflannel status --wait lease"; it needs a quorum.',
  }),
  'not-ready': define({
    title: 'Data plane is not set up',
    severity: 'error',
    check: 'D23',
    examples: [{ name: 'web-1' }],
    text: ({ name }) => `Routes and firewall rules of ${name} are not set up yet.`,
    fix: () => 'Wait for them with "tsflannel status --wait ready".',
  }),
};
