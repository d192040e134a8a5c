# Alerts for Prometheus: one for each state that needs somebody. Scrape the agents' --healthz-port first.
groups:
  - name: tsflannel
    rules:
      # Covers jobs with tsflannel in their name, and any other target that was an agent within the last day.
      # Its peers tell whether a host is drained, because it may go down before its next scrape.
      - alert: TsflannelAgentDown
        expr: (up{job=~".*tsflannel.*"} == 0 or (up == 0 and on (job, instance) last_over_time(tsflannel_build_info[1d]))) unless on (job, instance) (last_over_time(tsflannel_drained[1d]) and on (node) (tsflannel_peer_drained or tsflannel_peer_gone))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The agent on {{ $labels.instance }} is not responding."
          description: "Containers stay connected, but the names of other hosts do not resolve there. Check the host, and \"systemctl status tsflannel\" on it."
      - alert: TsflannelNoQuorum
        expr: max by (job) (tsflannel_raft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no leader."
          description: "Routes stay in place, but the cluster accepts no changes. Start the unreachable voters, or follow \"The quorum is lost permanently\" in docs/guides/operations.md."
      - alert: TsflannelVoterMissing
        expr: max by (job) (tsflannel_raft_missing_voters - tsflannel_raft_voters_in_maintenance or tsflannel_raft_missing_voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are unreachable or cannot write."
          description: "Another failure may cost the quorum. Find the voter with \"tsflannel status\" and start its agent, or replace the host."
      - alert: TsflannelDatabaseDamaged
        expr: tsflannel_raft_running == 0 unless on (job, instance) tsflannel_problems{code=~"disk-unwritable|disk-stalled"}
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The Raft replica on {{ $labels.instance }} is not running."
          description: "The data plane keeps running from cached state. Run \"tsflannel status\" on that host for the cause and the fix."
      - alert: TsflannelNotReady
        expr: tsflannel_ready == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The data plane of {{ $labels.instance }} is not programmed."
          description: "Run \"tsflannel status\" on that host to see what is missing."
      # A path that has never replied is not in the state "down".
      - alert: TsflannelPathDown
        expr: (tsflannel_path_state{state="down"} == 1 or label_replace(tsflannel_peer_unreachable, "state", "down", "", "")) unless on (job, instance, node) (tsflannel_peer_drained or tsflannel_peer_gone)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.peer }} is unreachable from {{ $labels.instance }}."
          description: "Check that the peer is up and that packets pass between the two; \"tsflannel paths\" shows both paths."
      - alert: TsflannelStillDrained
        expr: max by (job, peer) (tsflannel_peer_drained) == 1
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} has been drained for 12 hours."
          description: "Its replicas get no connections. After the maintenance, run \"tsflannel member resume\" on it."
      - alert: TsflannelRoutesMissing
        expr: tsflannel_routes{state="desired"} - ignoring(state) tsflannel_routes{state="installed"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} routes are missing on {{ $labels.instance }}."
          description: "List them with \"tsflannel routes\"; foreign routes may have replaced them."
      - alert: TsflannelContainersStale
        expr: tsflannel_problems{code="containers-stale"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} gets no updates about the containers of other hosts."
          description: "Requests may reach the wrong container. \"tsflannel status\" on that host names the other hosts; restart no container there."
      - alert: TsflannelContested
        expr: sum by (instance) (increase(tsflannel_reconciler_repairs_total[10m])) > 20
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Another program on {{ $labels.instance }} keeps removing tsflannel's routes or rules."
          description: "The agent log shows what was repaired; docs/reference/host.md lists the usual causes."
      - alert: TsflannelConntrackNearlyFull
        expr: tsflannel_conntrack_entries / tsflannel_conntrack_entries_limit >= 0.8
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The conntrack table of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          description: "A full table drops new connections. Raise net.netfilter.nf_conntrack_max on that host."
      - alert: TsflannelDescriptorStoreRefused
        expr: tsflannel_problems{code="descriptor-store-refused"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "systemd on {{ $labels.instance }} does not keep the agent's sockets."
          description: "DNS queries may fail while the agent restarts. Run \"tsflannel status\" on that host for the fix."
      - alert: TsflannelSubnetsRunOut
        expr: min by (job, family) (tsflannel_subnets_free) < 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} subnets are left for new hosts ({{ $labels.family }})."
          description: "Remove hosts that are gone with \"tsflannel member rm --yes\", or give the network a wider range."
      - alert: TsflannelDiskStalled
        expr: tsflannel_disk_stalled == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} hang."
          description: "The host does not vote, and misses changes to the cluster. Look for the cause in its kernel log, and leave the agent running."
      - alert: TsflannelDiskUnwritable
        expr: tsflannel_problems{code="disk-unwritable"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, read-only or failing."
          description: "The host does not vote, and misses changes to the cluster. Free some space or repair the disk; the agent then continues by itself."
      - alert: TsflannelDiskNearlyFull
        expr: tsflannel_disk_free_bytes < 256 * 1024 * 1024 unless on (job, instance) tsflannel_problems{code="disk-unwritable"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Only {{ $value | humanize1024 }}B are free for the data directory of {{ $labels.instance }}."
          description: "Free some space. When the disk is full, the host stops voting and misses changes."
      - alert: TsflannelCertificateOverdue
        expr: tsflannel_certificate_overdue_seconds > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} was not renewed."
          description: "Connections keep working. Check that the clock of that host is right, and that its agent reaches the leader."
      # Agents before 1.1.0 lack the first metric.
      - alert: TsflannelDockerWithoutSubnet
        expr: |
          (tsflannel_docker_has_subnet == 0 or (tsflannel_problems{code="docker0-outside-lease"} unless on (job, instance) tsflannel_docker_has_subnet))
          unless on (job, instance) tsflannel_problems{code=~"bridge-on-foreign-subnet|docker-rootless|docker-bridges-missing"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Docker on {{ $labels.instance }} does not use the host's subnet."
          description: "Other hosts cannot reach its containers. Run \"tsflannel doctor\" on that host for the fix."
      - alert: TsflannelSlowDisk
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(tsflannel_raft_disk_write_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} take longer than half a second."
          description: "Slow writes can trigger leader elections. Move the data directory to a faster disk."
      - alert: TsflannelKubernetesApiFailing
        expr: tsflannel_problems{code="kube-api-failed"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Requests from {{ $labels.instance }} to the Kubernetes API server fail."
          description: "Existing routes stay, but may not follow changes of Nodes. Run \"tsflannel status\" in the agent's pod for the cause."
      # An agent can be ready despite these problems.
      - alert: TsflannelPodNetworkBroken
        expr: tsflannel_problems{code=~"own-node-missing|own-node-unusable|cni-plugin-missing|pods-not-forwarded"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Pods on {{ $labels.instance }} cannot start or are cut off ({{ $labels.code }})."
          description: "Run \"tsflannel status\" in the agent's pod on that node for the fix."
      # One alert for all other errors of a host, also those of later versions. An error is left out only while an
      # alert about it or its effect is pending or firing, so this rule must come last.
      - alert: TsflannelDegraded
        expr: |
          sum without (code, severity) (
            tsflannel_problems{severity="error"} > 0
            unless on (job, instance, code) ALERTS{alertname=~"Tsflannel.+"}
            unless (
              tsflannel_problems{code=~"no-quorum|voter-missing|no-lease|mtu-stall|peer-disk-unwritable|peer-rolled-back|peer-database-damaged|peer-in-older-epoch|peer-ca-outdated"}
              and on (job) ALERTS{alertname=~"Tsflannel(NoQuorum|VoterMissing)"}
            )
            unless (
              tsflannel_problems{code=~"peer-database-damaged|peer-rolled-back"}
              and on (job) ALERTS{alertname=~"Tsflannel(DatabaseDamaged|AgentDown)"}
            )
            unless (
              tsflannel_problems{code=~"peer-down|no-quorum|removed|kernel-forbids|no-interface|no-route-to-host|route-into-cluster|docker-network-covers-host|peer-rolled-back"}
              and on (job, instance) ALERTS{alertname="TsflannelPathDown"}
            )
            unless (
              tsflannel_problems{code=~"raft-not-running|database-damaged|history-diverged|newer-epoch|removed|disk-unwritable|disk-stalled"}
              and on (job, instance) ALERTS{alertname=~"Tsflannel(DatabaseDamaged|DiskUnwritable|DiskStalled)"}
            )
            unless (
              tsflannel_problems{code=~"not-ready|no-lease|no-interface|data-plane-failed|kernel-unreachable|kernel-forbids|no-nftables|firewall-tool-missing|firewall-tool-failed|firewall-refused|sysctl-refused|cni-config-failed"}
              and on (job, instance) ALERTS{alertname="TsflannelNotReady"}
            )
            unless (
              tsflannel_problems{code=~"route-missing|route-conflict|foreign-route|foreign-rule|bridge-on-foreign-subnet|no-interface|kernel-refuses|kernel-unreachable|kernel-forbids|device-conflict|device-missing|wireguard-unavailable"}
              and on (job, instance) ALERTS{alertname="TsflannelRoutesMissing"}
            )
            unless (
              tsflannel_problems{code="forwarding-off"}
              and on (job, instance) ALERTS{alertname="TsflannelPodNetworkBroken", code="pods-not-forwarded"}
            )
            unless (
              tsflannel_problems{code="conntrack-full"}
              and on (job, instance) ALERTS{alertname="TsflannelConntrackNearlyFull"}
            )
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is degraded:{{ range printf `tsflannel_problems{severity='error',job=%q,instance=%q}` $labels.job $labels.instance | query | sortByLabel `code` }} {{ .Labels.code }}{{ end }}."
          description: "Run \"tsflannel status\" on that host for the cause and the fix."
