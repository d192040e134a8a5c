/** Limits of the host's kernel and service manager that the agent runs into. */
import { shellWord } from '../../lib/text/shell-word.ts';
import { define, defineForRaft } from './definition.ts';

/**
 * The message for a full conntrack table. It omits the present count, so that it stays the same while the
 * fault lasts.
 */
export function conntrackFull(host: string, limit: number): { text: string; fix: string } {
  return {
    text: `The conntrack table of ${host} is full (${limit} entries), so the kernel drops new connections.`,
    fix: raiseLimit(host, limit),
  };
}

function raiseLimit(host: string, limit: number): string {
  return `On ${host}, run "sysctl net.netfilter.nf_conntrack_max=${2 * limit}", and add the setting to /etc/sysctl.d. "conntrack -L" shows what fills the table.`;
}

export const HOST_LIMIT_PROBLEMS = {
  'conntrack-full': define({
    title: 'Conntrack table is full',
    severity: 'error',
    check: 'D25',
    examples: [{ limit: 65_536 }],
    text: ({ limit }) => conntrackFull('this host', limit).text,
    fix: ({ limit }) => raiseLimit('this host', limit),
  }),
  'conntrack-nearly-full': define({
    title: 'Conntrack table is nearly full',
    severity: 'warning',
    check: 'D25',
    explainedBy: ['conntrack-full'],
    examples: [{ limit: 65_536, percent: 80 }],
    text: ({ limit, percent }) =>
      `The conntrack table of this host is at least ${percent} % full. At ${limit} entries the kernel drops new connections.`,
    fix: ({ limit }) => raiseLimit('this host', limit),
  }),
  'descriptor-store-refused': defineForRaft({
    title: "systemd does not keep the agent's sockets",
    severity: 'warning',
    check: 'D23',
    examples: [{ unit: 'tsflannel.service', kept: 0, offered: 5 }],
    text: ({ kept, offered }) =>
      `systemd's descriptor store has kept ${kept} of the agent's ${offered} file descriptors, so DNS queries and connections to discovery sockets may fail while the agent restarts.`,
    fix: ({ unit }) =>
      `Check FileDescriptorStoreMax in "systemctl cat ${unit}". With SELinux, allow what "ausearch -m avc -c systemd" shows as denied. Then restart the agent.`,
  }),
  'selinux-module-missing': defineForRaft({
    title: "SELinux keeps systemd from holding the agent's sockets",
    severity: 'warning',
    isAdvisory: true,
    check: 'D23',
    examples: [
      {
        unit: 'tsflannel.service',
        kept: 2,
        offered: 5,
        module: '/usr/lib/tsflannel/deploy/selinux/tsflannel.cil',
      },
    ],
    text: ({ kept, offered }) =>
      `SELinux is enforcing, and systemd has kept only ${kept} of the agent's ${offered} file descriptors, so DNS queries may fail while the agent restarts.`,
    fix: ({ unit, module }) =>
      `Load tsflannel's policy module with "semodule -i ${shellWord(module)} && systemctl restart ${unit}".`,
  }),
};
