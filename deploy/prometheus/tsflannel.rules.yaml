# Alerts for Prometheus: one for each state that needs somebody. Scrape the agents' --healthz-port first.
groups:
  - name: tsflannel
    rules:
      # A failed scrape ends all series of an agent, which would reset its alerts. So the alerts read these copies, which keep
      # their last value for up to 45 seconds, or for one failed scrape where that is longer. The order of the rules matters.
      # A copy alone could fill a wait of one minute, so the alerts with that wait read it only once they fire.
      - record: tsflannel:scrape_missed
        expr: up == 0 and (max_over_time(up[45s]) == 1 or count_over_time(up[150s]) - (sum_over_time(up[150s]) > 0) == 1)
      - record: tsflannel:problems:held
        expr: tsflannel_problems or (tsflannel:problems:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:ready:held
        expr: tsflannel_ready or (tsflannel:ready:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:drained:held
        expr: tsflannel_drained or (tsflannel:drained:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:peer_drained:held
        expr: tsflannel_peer_drained or (tsflannel:peer_drained:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:peer_gone:held
        expr: tsflannel_peer_gone or (tsflannel:peer_gone:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:peer_unreachable:held
        expr: tsflannel_peer_unreachable or (tsflannel:peer_unreachable:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:routes:held
        expr: tsflannel_routes or (tsflannel:routes:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:raft_running:held
        expr: tsflannel_raft_running or (tsflannel:raft_running:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:raft_has_leader:held
        expr: tsflannel_raft_has_leader or (tsflannel:raft_has_leader:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:raft_missing_voters:held
        expr: tsflannel_raft_missing_voters or (tsflannel:raft_missing_voters:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:raft_voters_in_maintenance:held
        expr: tsflannel_raft_voters_in_maintenance or (tsflannel:raft_voters_in_maintenance:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:subnets_free:held
        expr: tsflannel_subnets_free or (tsflannel:subnets_free:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:conntrack_entries:held
        expr: tsflannel_conntrack_entries or (tsflannel:conntrack_entries:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:conntrack_entries_limit:held
        expr: tsflannel_conntrack_entries_limit or (tsflannel:conntrack_entries_limit:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:disk_stalled:held
        expr: tsflannel_disk_stalled or (tsflannel:disk_stalled:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:disk_free_bytes:held
        expr: tsflannel_disk_free_bytes or (tsflannel:disk_free_bytes:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:certificate_overdue_seconds:held
        expr: tsflannel_certificate_overdue_seconds or (tsflannel:certificate_overdue_seconds:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:docker_has_subnet:held
        expr: tsflannel_docker_has_subnet or (tsflannel:docker_has_subnet:held and on (job, instance) tsflannel:scrape_missed)
      - record: tsflannel:path_down:held
        expr: tsflannel_path_state{state="down"} == 1 or (tsflannel:path_down:held and on (job, instance) tsflannel:scrape_missed)

      # Covers jobs with tsflannel in their name, and any other target that was an agent within the last day.
      # Its peers tell whether a host is drained, because it may go down before its next scrape.
      - alert: TsflannelAgentDown
        expr: (up{job=~".*tsflannel.*"} == 0 or (up == 0 and on (job, instance) last_over_time(tsflannel_build_info[1d]))) unless on (job, instance) (last_over_time(tsflannel_drained[1d]) and on (node) (tsflannel:peer_drained:held or tsflannel:peer_gone:held))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The agent on {{ $labels.instance }} is not responding."
          description: "Containers stay connected, but the names of other hosts do not resolve there. Check the host, and \"systemctl status tsflannel\" on it."
      # Three outages that add up to a quarter of the time, or an agent that keeps restarting between two scrapes.
      # The offset skips a new target, whose average would cover only its first minutes.
      - alert: TsflannelAgentFlapping
        expr: |
          (
            (avg_over_time(up[10m]) < 0.75 and changes(up[10m]) >= 6 and up offset 5m)
            or changes(process_start_time_seconds[10m]) >= 8
          )
          and on (job, instance) (up{job=~".*tsflannel.*"} or last_over_time(tsflannel_build_info[1d]))
          unless on (job, instance) (
            ALERTS{alertname="TsflannelAgentDown", alertstate="firing"}
            or max_over_time(tsflannel_drained[10m]) == 1
            or last_over_time(tsflannel_drained[1d]) and on (node) (last_over_time(tsflannel_peer_drained[10m]) or tsflannel:peer_gone:held)
          )
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The agent on {{ $labels.instance }} keeps going down."
          description: "While it is down, the names of other hosts do not resolve there. Look for the cause in its log, with \"journalctl -u tsflannel\"."
      - alert: TsflannelNoQuorum
        expr: max by (job) (tsflannel:raft_has_leader:held) == 0 and on (job) (tsflannel_raft_has_leader or ALERTS{alertname="TsflannelNoQuorum", alertstate="firing"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The cluster {{ $labels.job }} has no leader."
          description: "Routes stay in place, but the cluster accepts no changes. Start the unreachable voters, or follow \"The quorum is lost permanently\" in docs/guides/operations.md."
      - alert: TsflannelVoterMissing
        expr: max by (job) (tsflannel:raft_missing_voters:held - tsflannel:raft_voters_in_maintenance:held or tsflannel:raft_missing_voters:held) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are unreachable or cannot write."
          description: "Another failure may cost the quorum. Find the voter with \"tsflannel status\" and start its agent, or replace the host."
      - alert: TsflannelDatabaseDamaged
        expr: tsflannel:raft_running:held == 0 unless on (job, instance) tsflannel:problems:held{code=~"disk-unwritable|disk-stalled"}
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The Raft replica on {{ $labels.instance }} is not running."
          description: "The data plane keeps running from cached state. Run \"tsflannel status\" on that host for the cause and the fix."
      - alert: TsflannelNotReady
        expr: tsflannel:ready:held == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The data plane of {{ $labels.instance }} is not programmed."
          description: "Run \"tsflannel status\" on that host to see what is missing."
      # A path that has never replied is not in the state "down".
      - alert: TsflannelPathDown
        expr: (tsflannel:path_down:held or label_replace(tsflannel:peer_unreachable:held, "state", "down", "", "")) unless on (job, instance, node) (tsflannel:peer_drained:held or tsflannel:peer_gone:held)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.peer }} is unreachable from {{ $labels.instance }}."
          description: "Check that the peer is up and that packets pass between the two; \"tsflannel paths\" shows both paths."
      - alert: TsflannelStillDrained
        expr: max by (job, peer) (tsflannel:peer_drained:held) == 1
        for: 12h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} has been drained for 12 hours."
          description: "Its replicas get no connections. After the maintenance, run \"tsflannel member resume\" on it."
      - alert: TsflannelRoutesMissing
        expr: tsflannel:routes:held{state="desired"} - ignoring(state) tsflannel:routes:held{state="installed"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} routes are missing on {{ $labels.instance }}."
          description: "List them with \"tsflannel routes\"; foreign routes may have replaced them."
      - alert: TsflannelContainersStale
        expr: tsflannel:problems:held{code="containers-stale"} > 0 and on (job, instance) (tsflannel_problems or ALERTS{alertname="TsflannelContainersStale", alertstate="firing"})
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
        expr: tsflannel:conntrack_entries:held / tsflannel:conntrack_entries_limit:held >= 0.8 and on (job, instance) (tsflannel_conntrack_entries or ALERTS{alertname="TsflannelConntrackNearlyFull", alertstate="firing"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The conntrack table of {{ $labels.instance }} is {{ $value | humanizePercentage }} full."
          description: "A full table drops new connections. Raise net.netfilter.nf_conntrack_max on that host."
      - alert: TsflannelDescriptorStoreRefused
        expr: tsflannel:problems:held{code="descriptor-store-refused"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "systemd on {{ $labels.instance }} does not keep the agent's sockets."
          description: "DNS queries may fail while the agent restarts. Run \"tsflannel status\" on that host for the fix."
      - alert: TsflannelSubnetsRunOut
        expr: min by (job, family) (tsflannel:subnets_free:held) < 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} subnets are left for new hosts ({{ $labels.family }})."
          description: "Remove hosts that are gone with \"tsflannel member rm --yes\", or give the network a wider range."
      - alert: TsflannelDiskStalled
        expr: tsflannel:disk_stalled:held == 1 and on (job, instance) (tsflannel_disk_stalled or ALERTS{alertname="TsflannelDiskStalled", alertstate="firing"})
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} hang."
          description: "The host does not vote, and misses changes to the cluster. Look for the cause in its kernel log, and leave the agent running."
      - alert: TsflannelDiskUnwritable
        expr: tsflannel:problems:held{code="disk-unwritable"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} is full, read-only or failing."
          description: "The host does not vote, and misses changes to the cluster. Free some space or repair the disk; the agent then continues by itself."
      - alert: TsflannelDiskNearlyFull
        expr: tsflannel:disk_free_bytes:held < 256 * 1024 * 1024 unless on (job, instance) tsflannel:problems:held{code="disk-unwritable"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Only {{ $value | humanize1024 }}B are free for the data directory of {{ $labels.instance }}."
          description: "Free some space. When the disk is full, the host stops voting and misses changes."
      - alert: TsflannelCertificateOverdue
        expr: tsflannel:certificate_overdue_seconds:held > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} was not renewed."
          description: "Connections keep working. Check that the clock of that host is right, and that its agent reaches the leader."
      - alert: TsflannelDockerWithoutSubnet
        expr: |
          tsflannel:docker_has_subnet:held == 0
          unless on (job, instance) tsflannel:problems:held{code=~"bridge-on-foreign-subnet|docker-rootless|docker-bridges-missing"}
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
        expr: tsflannel:problems:held{code="kube-api-failed"} > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Requests from {{ $labels.instance }} to the Kubernetes API server fail."
          description: "Existing routes stay, but may not follow changes of Nodes. Run \"tsflannel status\" in the agent's pod for the cause."
      # An agent can be ready despite these problems.
      - alert: TsflannelPodNetworkBroken
        expr: tsflannel:problems:held{code=~"own-node-missing|own-node-unusable|cni-plugin-missing|pods-not-forwarded"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Pods on {{ $labels.instance }} cannot start or are cut off ({{ $labels.code }})."
          description: "Run \"tsflannel status\" in the agent's pod on that node for the fix."
      # Warnings of status that users notice as an outage. docker-unreadable includes a frozen Docker.
      - alert: TsflannelFeatureUnavailable
        expr: |
          tsflannel:problems:held{code=~"names-unavailable|docker-unreadable|port-not-served|backup-failed"} > 0
          unless on (job, instance) tsflannel:drained:held == 1
          unless (tsflannel:problems:held{code="backup-failed"} and on (job, instance) tsflannel:problems:held{code="disk-unwritable"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "DNS, Docker, a forwarded port or the backup is failing on {{ $labels.instance }} ({{ $labels.code }})."
          description: "Run \"tsflannel status\" on that host for the cause and the fix."
      # One alert for all other errors of a host, also those of later versions. An error is left out only while an
      # alert about it or its effect is pending or firing, so this rule must come last.
      - alert: TsflannelDegraded
        expr: |
          sum without (code, severity) (
            tsflannel:problems:held{severity="error"} > 0
            unless on (job, instance, code) ALERTS{alertname=~"Tsflannel.+"}
            unless (
              tsflannel:problems:held{code=~"no-quorum|voter-missing|no-lease|mtu-stall|peer-disk-unwritable|peer-rolled-back|peer-database-damaged|peer-in-older-epoch|peer-ca-outdated"}
              and on (job) ALERTS{alertname=~"Tsflannel(NoQuorum|VoterMissing)"}
            )
            unless (
              tsflannel:problems:held{code=~"peer-database-damaged|peer-rolled-back"}
              and on (job) ALERTS{alertname=~"Tsflannel(DatabaseDamaged|AgentDown)"}
            )
            unless (
              tsflannel:problems:held{code=~"peer-down|no-quorum|removed|kernel-forbids|no-interface|no-route-to-host|route-into-cluster|docker-network-covers-host|peer-rolled-back"}
              and on (job, instance) ALERTS{alertname="TsflannelPathDown"}
            )
            unless (
              tsflannel:problems:held{code=~"raft-not-running|database-damaged|history-diverged|newer-epoch|removed|disk-unwritable|disk-stalled"}
              and on (job, instance) ALERTS{alertname=~"Tsflannel(DatabaseDamaged|DiskUnwritable|DiskStalled)"}
            )
            unless (
              tsflannel:problems:held{code=~"not-ready|no-lease|no-interface|data-plane-failed|kernel-unreachable|kernel-forbids|no-nftables|firewall-tool-missing|firewall-tool-failed|firewall-refused|sysctl-refused|cni-config-failed"}
              and on (job, instance) ALERTS{alertname="TsflannelNotReady"}
            )
            unless (
              tsflannel:problems:held{code=~"route-missing|route-conflict|foreign-route|foreign-rule|bridge-on-foreign-subnet|no-interface|kernel-refuses|kernel-unreachable|kernel-forbids|device-conflict|device-missing|wireguard-unavailable"}
              and on (job, instance) ALERTS{alertname="TsflannelRoutesMissing"}
            )
            unless (
              tsflannel:problems:held{code="forwarding-off"}
              and on (job, instance) ALERTS{alertname="TsflannelPodNetworkBroken", code="pods-not-forwarded"}
            )
            unless (
              tsflannel:problems:held{code="conntrack-full"}
              and on (job, instance) ALERTS{alertname="TsflannelConntrackNearlyFull"}
            )
          )
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is degraded:{{ range printf `tsflannel:problems:held{severity='error',job=%q,instance=%q}` $labels.job $labels.instance | query | sortByLabel `code` }} {{ .Labels.code }}{{ end }}."
          description: "Run \"tsflannel status\" on that host for the cause and the fix."
