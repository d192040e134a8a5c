/** Advice for a kernel without the modules that RHEL 10 has moved to a package of their own. */

export const MODULES_PACKAGE = 'kernel-modules-extra';

/** The advice when iptables drops replies and cannot match them in an accept rule, for lack of kernel modules. */
export const INSTALL_MODULES = `iptables cannot recognise replies without its kernel modules. Install them (on RHEL 10, the package ${MODULES_PACKAGE}), and restart the agent.`;

export const BRIDGE_MODULE_SOURCE = `If modprobe does not find the module, install the package that has it (on RHEL 10, ${MODULES_PACKAGE}).`;
