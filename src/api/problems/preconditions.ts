/**
 * Problems that `doctor` finds before `init` or `join`. If one shares its code with an error of those commands,
 * both mean the same.
 */

import { define } from './definition.ts';

export interface WantedPort {
  readonly protocol: 'TCP' | 'UDP';
  readonly port: number;
  readonly user: 'agent' | 'VXLAN';
}

export const PRECONDITION_PROBLEMS = {
  'no-capability': define({
    title: 'No permission to change the network',
    severity: 'error',
    check: 'P01',
    examples: [{}],
    text: () => 'This process lacks the capability CAP_NET_ADMIN.',
    fix: () => 'Run tsflannel as root. In a container, add the capability NET_ADMIN.',
  }),
  'vxlan-unavailable': define({
    title: 'Kernel has no VXLAN',
    severity: 'error',
    check: 'P02',
    examples: [{}],
    text: () => 'The running kernel has no vxlan module.',
    fix: () => 'Install the modules package of this kernel, or reboot if the kernel was upgraded.',
  }),
  'port-unavailable': define({
    title: 'Port is in use',
    severity: 'error',
    check: 'P06',
    examples: [
      { protocol: 'TCP', port: 6473, user: 'agent' },
      { protocol: 'UDP', port: 8472, user: 'VXLAN' },
    ] as WantedPort[],
    text: ({ protocol, port, user }) => `${protocol} port ${port} (${user}) is already in use.`,
    fix: ({ user }) =>
      user === 'agent'
        ? 'Stop the program that "ss -tulpn" shows for it, or choose another --port.'
        : 'Find its user with "ss -ulpn" or "ip -d link show type vxlan", or set another Backend.Port in the file of "init --config".',
  }),
  'clock-not-set': define({
    title: 'Clock is not set',
    severity: 'error',
    check: 'P10',
    examples: [{ nowMs: 120_000 }],
    text: ({ nowMs }) => `The clock shows ${new Date(nowMs).toISOString()}, which is in the past.`,
    fix: () => 'Enable time synchronisation with "timedatectl set-ntp true".',
  }),
  'data-dir-unwritable': define({
    title: 'Data directory cannot be created or written',
    severity: 'error',
    check: 'P11',
    examples: [{ path: '/var/lib' }],
    text: ({ path }) => `${path} is not a writable directory.`,
    fix: () => 'Make it writable, or choose another --data-dir.',
  }),
};
