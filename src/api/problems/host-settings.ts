/** Settings of the host that work against the container network. Most are warnings, because the agent repairs the effects. */

import { define, defineForRaft } from './definition.ts';
import { isKubernetes } from './runtime-terms.ts';

/** The udev link file that makes udev choose the MAC of a device. */
type UdevPolicy = { readonly linkFile: string | null; readonly policy: string } | null;

const MAC = { device: 'flannel.1', mac: '02:00:00:00:00:01', announced: '02:00:00:00:00:02' };

const UNMANAGE_ADVICE =
  'Run "tsflannel doctor --fix". If this warning stays, see docs/reference/host.md#networkmanager.';

export const HOST_SETTING_PROBLEMS = {
  'networkd-foreign-routes': define({
    title: 'systemd-networkd removes routes',
    severity: 'warning',
    check: 'D02',
    examples: [{ removed: ['routes'] as readonly string[] }],
    text: ({ removed }) =>
      `systemd-networkd removes the ${removed.join(' and ')} of other programs, including tsflannel's, when it starts or an interface comes up.`,
    fix: (_, terms) =>
      `Check ${isKubernetes(terms) ? "the node's log of systemd-networkd" : '"journalctl -u systemd-networkd"'} for an interface that is reconfigured again and again. To make networkd keep foreign routes on the whole host, see docs/reference/host.md#systemd-networkd.`,
  }),
  'network-manager-device': define({
    title: 'NetworkManager manages a tunnel device',
    severity: 'warning',
    check: 'D03',
    repair: 'network-manager-drop-in',
    fixNeedsAgent: true,
    examples: [{ devices: ['flannel.1'] as readonly string[] }],
    text: ({ devices }) =>
      `NetworkManager manages ${devices.join(' and ')}, and may change its address, MAC or state.`,
    fix: (_, terms) =>
      isKubernetes(terms)
        ? 'On the node, exclude these devices as in docs/reference/host.md#networkmanager.'
        : UNMANAGE_ADVICE,
  }),
  'network-manager-docker0': defineForRaft({
    title: 'NetworkManager manages docker0',
    severity: 'warning',
    isAdvisory: true,
    check: 'D03',
    repair: 'unmanage-docker0',
    fixNeedsAgent: true,
    examples: [{}],
    text: () =>
      "NetworkManager manages docker0, which has this host's subnet. After a suspend, or when networking is turned off and on, docker0 has no address and its containers are cut off.",
    fix: () => UNMANAGE_ADVICE,
  }),
  'device-mac-changed': define({
    title: 'MAC of a tunnel device was changed',
    severity: 'warning',
    check: 'D03',
    repair: 'device-mac',
    fixNeedsAgent: ({ udev }) => udev !== null,
    examples: [
      { ...MAC, udev: { linkFile: '99-default.link', policy: 'persistent' } as UdevPolicy },
      { ...MAC, udev: null },
    ],
    text: ({ device, mac, announced, udev }) =>
      `${device} has the MAC ${mac}, but other hosts send to ${announced}${udev === null ? '' : `: ${udev.linkFile} lets udev choose one (MACAddressPolicy=${udev.policy})`}.`,
    fix: ({ udev }, terms) => {
      if (isKubernetes(terms))
        return 'On the node, set MACAddressPolicy=none for flannel* in a systemd .link file; see docs/reference/host.md.';
      return udev === null
        ? 'Find the program that changes it with "ip monitor link", and configure it to leave this device alone.'
        : 'Run "udevadm control --reload", so that udev reads the file that came with the service. If this warning returns, run "tsflannel doctor --fix".';
    },
  }),
  'forwarding-off': define({
    title: 'IP forwarding is off',
    severity: ({ cutsOff }) => (cutsOff ? 'error' : 'warning'),
    check: 'D09',
    explainedBy: ['pods-not-forwarded'],
    repair: 'forwarding',
    fixNeedsAgent: ({ cutsOff }) => cutsOff,
    examples: [
      { sysctl: 'net.ipv4.conf.docker0.forwarding', cutsOff: true },
      { sysctl: 'net.ipv4.conf.eth0.forwarding', cutsOff: false },
    ],
    text: ({ sysctl, cutsOff }) =>
      `Forwarding is off (${sysctl} is 0), so ${cutsOff ? "this host's containers are cut off from other hosts" : 'packets that arrive there cannot reach containers'}.`,
    fix: ({ sysctl, cutsOff }, terms) =>
      cutsOff && !isKubernetes(terms)
        ? 'Run "tsflannel doctor --fix". If this error returns, find what turns it off (a file in /etc/sysctl.d, a hardening script).'
        : `Find what turned it off (a file in /etc/sysctl.d, a hardening script), and set ${sysctl} to 1.`,
  }),
  'strict-reverse-path': define({
    title: 'Reverse path filter is strict',
    severity: 'warning',
    check: 'D08',
    repair: 'reverse-path',
    examples: [
      {
        iface: 'eth0',
        strictSysctl: 'net.ipv4.conf.all.rp_filter',
        ifaceSysctl: 'net.ipv4.conf.eth0.rp_filter',
      },
    ],
    text: ({ iface, strictSysctl }) =>
      `${strictSysctl} is 1, so ${iface} drops packets whose replies leave by another interface, which happens when a path changes on one host first.`,
    fix: ({ ifaceSysctl }) =>
      `Set ${ifaceSysctl} to 2, and find what sets it to 1 (a file in /etc/sysctl.d).`,
  }),
  'router-advertisements-ignored': define({
    title: 'Router advertisements are ignored',
    severity: 'warning',
    check: 'D09',
    repair: 'resync',
    examples: [{ iface: 'eth0', sysctl: 'net.ipv6.conf.eth0.accept_ra' }],
    text: ({ iface, sysctl }) =>
      `${sysctl} is 1, and with forwarding on the kernel then ignores router advertisements: ${iface} loses a default route or address that came from one.`,
    fix: ({ iface, sysctl }) =>
      `Set ${sysctl} to 2, or configure a static IPv6 address and route on ${iface}.`,
  }),
};
