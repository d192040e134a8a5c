# Alerts for Prometheus: one for each state that needs somebody. Scrape the agents' --healthz-port first.
groups:
  - name: tsflannel
    rules:
      - alert: TsflannelNoQuorum
        expr: max by (job) (tsflannel_raft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No host of {{ $labels.job }} knows of a leader."
          description: "Containers keep talking, but nothing can be changed: bring the missing voters back, or follow \"The quorum is lost for good\" in docs/guides/operations.md."
      - alert: TsflannelVoterMissing
        expr: max by (job) (tsflannel_raft_missing_voters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} voters of {{ $labels.job }} are not heard."
          description: "One more may cost the quorum: see which with \"tsflannel status\" and start its agent, or replace the host."
      - alert: TsflannelDatabaseDamaged
        expr: tsflannel_raft_running == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The replica on {{ $labels.instance }} does not run."
          description: "The data plane goes on from the disk; \"tsflannel status\" there says why and what to do."
      - alert: TsflannelNotReady
        expr: tsflannel_ready == 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The data plane of {{ $labels.instance }} is not programmed."
          description: "\"tsflannel status\" there says what is missing."
      - alert: TsflannelPathDown
        expr: tsflannel_path_state{state="down"} == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Nothing answers on the way from {{ $labels.instance }} to {{ $labels.peer }}."
          description: "Look whether that host is up and whether packets pass between the two; \"tsflannel paths\" shows both paths."
      - alert: TsflannelRoutesMissing
        expr: tsflannel_routes{state="desired"} - ignoring(state) tsflannel_routes{state="installed"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} routes are missing on {{ $labels.instance }}."
          description: "See which with \"tsflannel routes\"; somebody else's may stand in their place."
      - alert: TsflannelContested
        expr: sum by (instance) (increase(tsflannel_reconciler_repairs_total[10m])) > 20
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Something on {{ $labels.instance }} keeps removing what is ours."
          description: "The log names what was put back; docs/reference/host.md names what usually does it."
      - alert: TsflannelSubnetsRunOut
        expr: min by (job, family) (tsflannel_subnets_free) < 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} subnets are left for new hosts ({{ $labels.family }})."
          description: "Remove hosts that are gone with \"tsflannel member remove --yes\", or give the network a wider range."
      - alert: TsflannelSlowDisk
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(tsflannel_raft_disk_write_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} take longer than half a second."
          description: "Elections may follow: give the data directory a disk that syncs faster."
