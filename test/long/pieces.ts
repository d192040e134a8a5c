/**
 * The pieces of the long run, in the order in which test/long.sh runs them. Each takes up to about an hour.
 * vitest.config.ts keeps the `longOnly` files out of the regular suite, and every other file is in it.
 */
import type { Piece } from './piece.ts';

const SIMULATOR_PIECES = 10;

export const PIECES: readonly Piece[] = [
  {
    name: 'storage',
    description: '10,000 flipped bits instead of 100, and more crash points and kills',
    files: ['storage/'],
  },
  {
    name: 'fuzz',
    description: '250,000 inputs per decoder instead of 2,000',
    files: ['fuzz/'],
  },
  {
    name: 'properties',
    description: 'at least ten times the cases for the properties of Raft and the state machine',
    files: ['unit/raft/', 'integration/raft/', 'unit/cluster/state/'],
  },
  {
    name: 'small-clusters',
    description: '100 fresh seeds of reverted, cloned, damaged and reinstalled hosts instead of 4 fixed ones',
    files: ['integration/agent/membership/small-clusters/'],
  },
  {
    name: 'killed',
    description: 'the data plane is killed at every operation, instead of every kind of operation',
    files: ['lab/kernel/killed'],
    needs: ['need_lab'],
  },
  {
    name: 'paths',
    description: '10,000 simulated networks instead of 100, 1,000 with NAT, 500 peers, and all injected bugs',
    files: ['sim/paths', 'sim/endpoints'],
  },
  {
    name: 'mutants',
    description: 'all mutants instead of every 25th',
    files: ['mutants/'],
  },
  {
    name: 'linearizability',
    description: '5,000 simulated histories instead of 2, up to 20 % loss, failing disks, and injected bugs',
    files: ['linearizability/'],
    longOnly: { 'linearizability/disks': [] },
    needs: ['need_lab'],
  },
  {
    name: 'docker',
    description: 'the Docker tests that no other piece has, with all versions instead of a selection',
    files: ['docker/'],
    longOnly: {
      'docker/autoscaling': ['scenarios/ephemeral', 'integration/cluster/returning-hosts'],
      'docker/drain': [
        'docker/services',
        'unit/services/draining',
        'unit/agent/extras/applications/last-list',
      ],
      'docker/flush': ['docker/real-engine', 'docker/service'],
      'docker/further-networks': ['docker/why', 'unit/diagnose/topology/'],
      'docker/managed-network': ['docker/as-found', 'docker/service', 'packages/getting-started'],
      'docker/mistakes': ['docker/services', 'unit/services/mistakes', 'unit/diagnose/connections/'],
      'docker/names': ['docker/compose-guide', 'scenarios/names'],
      'docker/outages': [],
      'docker/stopped-docker': ['docker/real-engine', 'docker/service'],
      'docker/stopping': ['docker/services', 'integration/runtime/engine/engine-watcher'],
    },
    longSteps: {
      'docker/services': {
        steps: 'a crash loop, and a container on another network',
        regular: 'its killed container, and docker/isolation',
      },
    },
    needs: ['need_lab', 'need_docker', 'need_browser', 'need_prometheus'],
  },
  {
    name: 'drop-in',
    description: "Docker's drop-in through upgrades, edits and failures, and daemon.json on all engines",
    longOnly: {
      'docker/daemon-settings': ['unit/cli/drop-in-checks'],
      'docker/drop-in': ['docker/service', 'unit/cli/refresh-drop-in'],
    },
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'plain-host',
    description:
      'a member beside a plain Docker host: all engines, both bridges, the proxy on and off, both start orders',
    files: ['docker/plain-host'],
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'compose',
    description: "Compose on all engines, and deploy/examples with images built from Debian's packages",
    longOnly: {
      'docker/compose': ['docker/compose-guide', 'scenarios/names'],
      'docker/examples': ['docker/compose-guide'],
      'docker/spread': ['docker/compose-guide', 'unit/cli/spread/'],
    },
    needs: ['need_lab', 'need_docker', 'need_example_root', 'need_traefik', 'need_current_compose'],
  },
  {
    name: 'spread',
    description:
      'spread projects through copies, renames, missed placements, moves and the undo, and 200 random steps',
    longOnly: {
      'docker/spread-changes': ['docker/compose-guide', 'unit/cli/spread/'],
      'docker/spread-random': ['unit/cli/spread/'],
      'docker/spread-reservations': ['docker/compose-guide', 'unit/cli/spread/'],
    },
    needs: ['need_lab', 'need_docker', 'need_current_compose'],
  },
  {
    name: 'guides',
    description: 'the README and the guides in sequence on one cluster, and HTTPS with Pebble',
    longOnly: {
      'docker/flannel-guide': ['scenarios/user-scenario', 'docker/service'],
      'docker/guides': [],
      'docker/https': [],
    },
    needs: [
      'need_lab',
      'need_docker',
      'need_example_root',
      'need_traefik',
      'need_prometheus',
      'need_pebble',
      'need_debian_ssh',
    ],
  },
  {
    name: 'migration',
    description: 'the guide to migrating from flannel, there and back, with etcd and Docker',
    longOnly: { 'docker/migrating-guide': ['integration/agent/membership/flannel-takeover'] },
    // etcd comes with Kubernetes.
    needs: ['need_lab', 'need_engine', 'need_kubernetes'],
  },
  {
    name: 'clustered',
    description: 'the guide to clustered applications, with etcd, NATS, PostgreSQL and Redis',
    longOnly: { 'docker/clustered': [] },
    needs: ['need_lab', 'need_docker', 'need_clustered_programs'],
  },
  {
    name: 'differential',
    description:
      "Docker's socket and DNS against tsflannel's, with two versions of Compose, Traefik and docker-py",
    longOnly: { 'docker/differential': ['unit/services/discovery/'] },
    needs: ['need_lab', 'need_docker', 'need_docker_py', 'need_traefik', 'need_current_compose'],
  },
  {
    name: 'why',
    description: '400 verdicts on ten fresh layouts instead of 20 on two, compared with real connections',
    files: ['docker/why'],
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'podman',
    description: 'Podman 4.3 and 5.4 under systemd, with a Docker host as the peer',
    longOnly: { 'docker/podman': ['unit/runtime/podman'] },
    needs: ['need_lab', 'need_docker', 'need_debian_podman'],
  },
  {
    name: 'firewalld',
    description: 'the printed commands for firewalld 1.3 and 2.3, with Podman and with a CNI bridge',
    longOnly: { 'docker/firewalld': ['unit/dataplane/firewall/inspection/foreign-drop'] },
    needs: ['need_lab', 'need_docker', 'need_debian_podman', 'need_firewalld'],
  },
  {
    name: 'kubernetes',
    description:
      'real kubelets, kube-proxy and CoreDNS: the manifest, a takeover from flannel, and init and join',
    longOnly: {
      'scenarios/kube-apiserver': ['integration/agent/kubernetes/api-faults'],
      'scenarios/flannel-rules': ['scenarios/kube-subnet-mgr'],
      'docker/kubernetes': ['lab/firewall/cni-accepts', 'scenarios/paths'],
      'docker/kubernetes-install': ['scenarios/kube-subnet-mgr'],
      'docker/kubernetes-takeover': ['scenarios/kube-subnet-mgr'],
    },
    needs: ['need_lab', 'need_engine', 'need_kubernetes', 'need_coredns', 'need_ufw'],
    // Each file runs a whole cluster.
    env: { VITEST_MAX_WORKERS: '1' },
  },
  {
    name: 'restarts',
    description:
      'nginx through 20 restarts and 20 kills of the agent, and a downgrade; needs an idle machine',
    longOnly: { 'docker/restarts': ['docker/service'] },
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'ports',
    description:
      'forwarded ports to sshd and nginx, with ufw and firewalld; redeploys, reboots and seeded faults',
    longOnly: {
      'docker/ports': ['docker/forwarding-and-egress', 'scenarios/ports'],
      'docker/ports-faults': ['scenarios/ports'],
      'docker/ports-firewalls': ['docker/forwarding-and-egress', 'scenarios/ports'],
    },
    needs: ['need_lab', 'need_docker', 'need_debian_ssh', 'need_ufw', 'need_firewalld'],
  },
  {
    name: 'open-connections',
    description:
      'permitted connections on 31 paths while conntrack loses them, compared with 0.5.0 and 0.6.0',
    longOnly: { 'docker/open-connections': ['lab/firewall/flush'] },
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'restricted',
    description:
      '150 random policies instead of 8, Docker 20.10, Podman, confined projects, starts and reboots',
    files: ['docker/restricted', 'lab/firewall/policy'],
    longOnly: {
      'docker/egress-audit': ['docker/forwarding-and-egress'],
      'docker/restricted-boot': ['docker/restricted'],
      'docker/restricted-projects': ['docker/forwarding-and-egress'],
      'docker/restricted-reboots': ['docker/restricted'],
      'docker/restricted-reloads': ['lab/firewall/flush'],
      'docker/restricted-starts': ['docker/restricted'],
    },
    longSteps: {
      'docker/restricted': {
        steps: 'the web UI, a job that has ended, and refused rules',
        regular: 'its audit, unit/services/policy and lab/firewall/refusals',
      },
    },
    needs: [
      'need_lab',
      'need_docker',
      'need_browser',
      'need_debian_podman',
      'need_firewalld',
      'need_traefik',
      'need_current_compose',
    ],
  },
  {
    name: 'traefik',
    description: 'Traefik and nginx through a rolling recreate, restarts, reboots and the maintenance guide',
    longOnly: { 'docker/traefik': ['docker/services'], 'docker/patching': ['docker/services'] },
    needs: ['need_lab', 'need_docker', 'need_traefik'],
  },
  {
    name: 'failover',
    description: 'the failover guide with keepalived, through a power cut and a stopped proxy',
    longOnly: { 'docker/failover': [] },
    needs: ['need_lab', 'need_docker', 'need_traefik', 'need_keepalived'],
  },
  {
    name: 'packages',
    description: 'all packages, with failed upgrades and removal; npm 10 to 12; installing through sshd',
    files: ['packages/'],
    longOnly: {
      'packages/archive': ['packages/getting-started'],
      'packages/debian': [],
      'packages/npm': [],
      'packages/over-ssh': [],
    },
    longSteps: {
      'packages/getting-started': {
        steps: 'the removal guide',
        regular: 'docker/as-found and scenarios/leave-down',
      },
    },
    needs: ['need_lab', 'need_docker', 'need_debian_ssh'],
  },
  {
    name: 'operations',
    description: '100 power cuts of five hosts instead of one',
    files: ['scenarios/operations'],
    needs: ['need_lab'],
  },
  {
    name: 'first-contact',
    description: 'init and join when interrupted, concurrent or in the background',
    longOnly: {
      'scenarios/first-contact': [
        'scenarios/unattended',
        'scenarios/user-scenario',
        'integration/agent/first-start',
      ],
    },
    needs: ['need_lab'],
  },
  {
    name: 'hostile-traffic',
    description: 'floods against real agents',
    longOnly: { 'scenarios/hostile-traffic': ['integration/raft/transport/'] },
    needs: ['need_lab'],
  },
  {
    name: 'names',
    description: 'the DNS scenario with sustained queries',
    files: ['scenarios/names'],
    needs: ['need_lab'],
  },
  {
    name: 'distributions',
    description: 'the firewall tools of all distributions instead of a selection',
    files: ['scenarios/distributions'],
    needs: ['need_lab'],
  },
  {
    name: 'vpn',
    description: 'the VPN scenario with all its steps',
    files: ['scenarios/vpn'],
    needs: ['need_lab'],
  },
  {
    name: 'soak',
    description: 'five hosts under random faults for thirty minutes, without leaking memory or descriptors',
    longOnly: { 'soak/': [] },
    needs: ['need_lab'],
  },
  {
    name: 'maintenance',
    description:
      'no request reaches the wrong application during 110 faults on hosts with systemd and Docker',
    longOnly: { 'maintenance/': ['sim/catalog'] },
    needs: ['need_lab', 'need_docker'],
  },
  {
    name: 'guest',
    description:
      'NAT, relays, forwarded ports, bonds, VRFs and the fast path on User-Mode Linux 6.1 with WireGuard',
    longOnly: { 'guest/': [] },
    needs: ['need_lab', 'need_guest', 'need_debian_nginx', 'need_debian_ssh'],
    wrapper: 'test/guest/run.sh',
  },
  {
    name: 'arm64',
    description: 'the release archive in QEMU, on Debian 12 and on 13 with 16K pages',
    longOnly: { 'vm/arm64/': [] },
    // The test builds a root for each release with test/vm/arm64/build-root.sh, which installs QEMU.
    needs: ['need_test_machine'],
  },
  {
    name: 'vm-encryption',
    description: "encryption on Debian's kernel in QEMU",
    longOnly: { 'vm/encryption': [] },
    needs: ['need_vm_image'],
  },
  {
    name: 'vm-named-networks',
    description: "named networks on Debian's kernel in QEMU",
    longOnly: { 'vm/named-networks': [] },
    needs: ['need_vm_image'],
  },
  {
    name: 'vm-two-hosts',
    description: 'installation on two virtual machines, with two commands each',
    longOnly: { 'vm/two-hosts': [] },
    needs: ['need_vm_image'],
  },
  {
    name: 'vm-rented-server',
    description: 'Traefik on a rented server for containers at home, on two virtual machines',
    longOnly: { 'vm/rented-server': [] },
    needs: ['need_vm_image', 'need_debian_compose', 'need_traefik'],
  },
  {
    name: 'vm-service',
    description: 'the Debian package on a virtual machine, from its installation to its purge',
    longOnly: { 'vm/service': [] },
    needs: ['need_vm_image'],
  },
  {
    name: 'scenarios',
    description: 'the scenarios that no other piece has, with all their steps',
    files: ['scenarios/'],
    longOnly: {
      'scenarios/address-change': ['scenarios/behind-nat', 'scenarios/host-network', 'scenarios/ipv6'],
      'scenarios/advice': ['scenarios/behind-nat', 'scenarios/operations', 'scenarios/refusals'],
      'scenarios/beside-k3s': ['scenarios/foreign'],
      'scenarios/causes': ['scenarios/doctor', 'docker/why'],
      'scenarios/clones': ['scenarios/operations', 'scenarios/life'],
      'scenarios/cluster-time': ['scenarios/operations', 'scenarios/life'],
      'scenarios/damaged-database': ['scenarios/agent-death', 'scenarios/quorum', 'scenarios/operations'],
      'scenarios/dial-out-hosts': ['scenarios/behind-nat'],
      'scenarios/disk-faults': ['scenarios/operations'],
      'scenarios/dropped-pings': ['scenarios/path-proofs'],
      'scenarios/exhaustion': ['scenarios/life', 'integration/agent/operations/cluster/leases'],
      'scenarios/fast-path-differential': ['scenarios/fast-path'],
      'scenarios/feature-levels': ['upgrade/upgrade', 'unit/cluster/leader/member-levels'],
      'scenarios/learner-tokens': ['unit/cluster/admission/', 'unit/cluster/recovery/former-members'],
      'scenarios/lost-server': ['scenarios/behind-nat', 'scenarios/operations', 'scenarios/refusals'],
      'scenarios/members': ['released/documents', 'scenarios/certificates', 'scenarios/leave-down'],
      'scenarios/migrating': ['scenarios/user-scenario', 'unit/dataplane/kernel/flannel'],
      'scenarios/mixed-mtu': ['scenarios/paths', 'unit/dataplane/paths/path-mtu'],
      'scenarios/nat-sites': ['scenarios/behind-nat'],
      'scenarios/network-commands': [
        'docker/isolation',
        'released/documents',
        'unit/cluster/state/networks/network-commands',
      ],
      'scenarios/refused-rules': ['lab/firewall/refusals', 'docker/services'],
      'scenarios/renumbering': ['scenarios/life', 'scenarios/refusals'],
      'scenarios/two-interfaces': ['scenarios/path-proofs'],
      'scenarios/udp-blocked': ['scenarios/doctor', 'docker/why'],
      'scenarios/why': ['scenarios/doctor', 'docker/why'],
      'scenarios/wide-network': ['scenarios/life', 'scenarios/refusals'],
    },
    longSteps: {
      'scenarios/ipv6': { steps: 'hosts without IPv4', regular: 'its hosts with both families' },
      'scenarios/recovery': {
        steps: 'from a learner, and from a snapshot',
        regular: 'its recovery from a voter, and scenarios/operations',
      },
      'scenarios/voter-off': {
        steps: 'restarts, a hanging voter, a learner of 0.4.0, and a promotion',
        regular: 'its closed port and its tunnel, and sim/catalog',
      },
    },
    needs: ['need_lab', 'need_engine'],
  },
  {
    name: 'upgrade',
    description: 'from every release and back, and the features of each level in a mixed cluster',
    files: ['upgrade/'],
    longOnly: {
      'upgrade/level-6': ['upgrade/upgrade'],
      'upgrade/level-7': ['upgrade/upgrade'],
      'upgrade/level-8': ['upgrade/upgrade'],
      'upgrade/level-9': ['upgrade/upgrade'],
      'upgrade/port-ranges': ['upgrade/upgrade'],
    },
    needs: ['need_lab'],
  },
  {
    name: 'others',
    description: 'all remaining files, with every firewall kill point and start order, and the lab itself',
    files: ['unit/', 'integration/', 'paper/', 'golden/', 'rulesets/', 'released/', 'sim/', 'lab/', 'ui/'],
    longOnly: { 'lab/demo': ['scenarios/demo'], 'lab/lab': [] },
    longSteps: { 'lab/kernel/repair': { steps: '200 faults in a row', regular: 'each fault once' } },
    needs: ['need_lab', 'need_browser'],
  },
  {
    name: 'fast-path',
    description: 'the data plane and isolation once more, with the fast path on in every agent',
    repeats: [
      'scenarios/address-change',
      'scenarios/agent-death',
      'scenarios/allowed-sources',
      'scenarios/checksum-offload',
      'scenarios/foreign',
      'scenarios/ipv6',
      'scenarios/leave-down',
      'scenarios/mixed-mtu',
      'scenarios/path-proofs',
      'scenarios/paths',
      'scenarios/renumbering',
      'docker/flush',
      'docker/isolation',
      'docker/restricted',
    ],
    needs: ['need_lab', 'need_docker', 'need_browser'],
    env: { TSFLANNEL_TEST_FAST_PATH: '1' },
  },
  ...Array.from({ length: SIMULATOR_PIECES }, (_, index) => ({
    name: `simulator-${index + 1}`,
    description: '2,000 fresh seeds of 5,000 ticks instead of 20 fixed seeds of 800',
    files: ['sim/raft'],
  })),
];
