/** The kernel's constants for eBPF programs of traffic control (linux/bpf.h, linux/pkt_cls.h). */

/** The offsets of the fields of `struct __sk_buff`. */
export const SKB = {
  length: 0,
  packetType: 4,
  mark: 8,
  protocol: 16,
  hasVlanTag: 20,
  priority: 32,
  ingressIndex: 36,
  interfaceIndex: 40,
  tcIndex: 44,
  gsoSize: 176,
} as const;

/** ETH_P_IP and ETH_P_IPV6, as a little-endian load reads them from the field `protocol`. */
export const ETHER_TYPE = { 4: 0x0008, 6: 0xdd86 } as const;

/** The results of a program. After `none` (TC_ACT_UNSPEC), further filters run. */
export const TC_VERDICT = { none: -1, drop: 2 } as const;
