/** Settings of daemon.json, and what they do to a Docker that starts with the drop-in's options. */

export const IPV4_OPTIONS = { bip: '10.5.1.1/24', bip6: null, mtu: '1500', ipMasq: null };
const DUAL_STACK = { ...IPV4_OPTIONS, bip6: 'fd05:0:0:1::1/64' };

/** `refused` is the key with which the newest Docker or its containers do not start. */
export const SETTING_CASES = [
  { keys: { bip: '10.5.1.1/24' }, refused: 'bip' },
  { keys: { mtu: 1450 }, refused: 'mtu' },
  { keys: { bridge: 'none' }, refused: 'bridge' },
  { keys: { 'default-gateway': '172.17.0.254' }, refused: 'default-gateway' },
  { keys: { 'default-gateway': '10.5.1.1' }, refused: 'default-gateway' },
  { keys: { 'fixed-cidr': '172.17.5.0/24' }, refused: 'fixed-cidr' },
  { keys: { ip: '172.17.0.1' }, refused: 'ip' },
  { keys: { 'metrics-addr': '172.17.0.1:9323' }, refused: 'metrics-addr' },
  {
    keys: { 'log-driver': 'syslog', 'log-opts': { 'syslog-address': 'tcp://172.17.0.1:514' } },
    refused: 'log-opts',
  },
  {
    keys: { 'log-driver': 'fluentd', 'log-opts': { 'fluentd-address': '172.17.0.1:24224' } },
    refused: 'log-opts',
  },
  { keys: { dns: ['172.17.0.1'], 'host-gateway-ip': '172.17.0.1' } },
  { keys: { 'ip-masq': false, bridge: '', 'default-gateway': '10.5.1.254', 'fixed-cidr': '10.5.1.128/25' } },
  { keys: { 'fixed-cidr': '172.17.0.0/16', ip: '10.5.1.1', 'metrics-addr': '127.0.0.1:9323' } },
  { keys: { ipv6: true, 'fixed-cidr-v6': 'fd00:1::/64', 'default-gateway-v6': 'fd00:1::99' } },
  { options: DUAL_STACK, keys: { ipv6: false }, refused: 'ipv6' },
  { options: DUAL_STACK, keys: { 'fixed-cidr-v6': 'fd00:1::/64' }, refused: 'fixed-cidr-v6' },
  { options: DUAL_STACK, keys: { bip6: 'fd00:1::1/64' }, refused: 'bip6' },
  { options: DUAL_STACK, keys: { 'default-gateway-v6': 'fd00:1::99' }, refused: 'default-gateway-v6' },
  { options: DUAL_STACK, keys: { icc: false, ip6tables: false }, refused: 'ip6tables' },
  { options: DUAL_STACK, keys: { icc: false, 'default-gateway-v6': 'fd05:0:0:1::99' } },
].map(({ options = IPV4_OPTIONS, keys, refused }) => ({ options, json: JSON.stringify(keys), refused }));
