# Generated from ops/panels/rules_template.yml and kvorum/_shared/overview/thresholds.py by `make docs`.
#
# Recording rules and alerts for kvorum. docs/monitoring.md has a section for each alert: what it means, and what to do.
#
# Severity "critical": requests fail or return wrong data, so page someone. "warning": handle it during working hours.
# `without (instance, member)` aggregates over the members of a cluster. A target may have its member's name in `member`.
# Members are scraped at different moments, so never subtract one member's sample from another's.
#
# A summary looks up the member's name. As a label, the name would restart an alert whenever it becomes known.
#
# runbook_url is a path in kvorum's repository. To make it a working link, prefix it with the URL of your copy:
#
#     sed -i 's,runbook_url: ,&https://git.example.com/kvorum/,' rules.yml

groups:
  - name: kvorum-recorded
    rules:
      # The name that a member reports. While it is down: its target's label, or the name that it has last reported.
      - record: instance:kvorum_member_name
        expr: |
          group by (job, instance, name) (topk by (job, instance) (1,
            kvorum_member_start_time_seconds{job=~".*kvorum.*"}
            or on (job, instance) label_replace(up{job=~".*kvorum.*", member!=""}, "name", "$1", "member", "(.*)")
            or on (job, instance) last_over_time(kvorum_member_start_time_seconds{job=~".*kvorum.*"}[7d])
          ))
      - record: server_id:kvorum_member_name
        expr: topk by (job, server_id) (1, group by (job, server_id, name) (kvorum_cluster_member{job=~".*kvorum.*"}))
      - record: instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*kvorum.*"}[5m]))
      - record: instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*kvorum.*"}[5m]))
      - record: instance_to:etcd_network_peer_round_trip_time_seconds:p99_rate5m
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*kvorum.*"}[5m]))
      - record: instance:kvorum_apply_read_delay_seconds:p90_rate2m
        expr: histogram_quantile(0.9, rate(kvorum_apply_read_delay_seconds_bucket{job=~".*kvorum.*"}[2m]))
      # Each idle client sends AuthStatus every 2 s, which would hide the failures of the applications' calls.
      - record: instance:grpc_server_handled:rate5m
        expr: |
          sum without (grpc_type, grpc_service, grpc_method, grpc_code) (rate(grpc_server_handled_total{
            job=~".*kvorum.*", grpc_type="unary", grpc_method!="AuthStatus"
          }[5m]))
      - record: instance:grpc_server_failed:rate5m
        expr: |
          sum without (grpc_type, grpc_service, grpc_method, grpc_code) (rate(grpc_server_handled_total{
            job=~".*kvorum.*", grpc_type="unary", grpc_method!="AuthStatus",
            grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
          }[5m]))
      - record: instance:kvorum_native_calls:rate5m
        expr: |
          sum without (type, method, code) (rate(kvorum_native_calls_total{
            job=~".*kvorum.*", type="unary", method!="AuthStatus"
          }[5m]))
      - record: instance:kvorum_native_calls_failed:rate5m
        expr: |
          sum without (type, method, code) (rate(kvorum_native_calls_total{
            job=~".*kvorum.*", type="unary", method!="AuthStatus",
            code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
          }[5m]))
      - record: instance:etcd_mvcc_db:quota_ratio
        expr: |
          (etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*kvorum.*"} -
            (kvorum_reclaim_available_bytes{job=~".*kvorum.*"} or 0 * etcd_server_quota_backend_bytes{job=~".*kvorum.*"}))
            / (etcd_server_quota_backend_bytes{job=~".*kvorum.*"} > 0)
      # The voters, from the list of the member that has applied the most.
      - record: server_id:kvorum_voter
        expr: |
          group by (job, server_id) (
            kvorum_cluster_member{job=~".*kvorum.*", role="voter"} and on (job, instance) topk by (job) (1,
              etcd_server_proposals_applied_total{job=~".*kvorum.*"} and on (job, instance) kvorum_cluster_member{job=~".*kvorum.*"}
              or on (job, instance) 0 * group by (job, instance) (kvorum_cluster_member{job=~".*kvorum.*"})
            )
          )
      # Without a list, each target that is not known as a learner stands for a voter.
      - record: instance:kvorum_voter:up
        expr: |
          up{job=~".*kvorum.*"} unless on (job, instance) last_over_time(etcd_server_is_learner{job=~".*kvorum.*"}[7d]) == 1
            unless on (job) server_id:kvorum_voter
      - record: job:kvorum_voters:count
        expr: count by (job) (server_id:kvorum_voter or instance:kvorum_voter:up)
      - record: job:kvorum_voters_up:count
        expr: |
          count by (job) (server_id:kvorum_voter and on (job, server_id) etcd_server_id{job=~".*kvorum.*"} or instance:kvorum_voter:up == 1)
            or 0 * job:kvorum_voters:count
      # All but those whose target is down. So it includes voters that are no targets.
      - record: job:kvorum_voters_not_down:count
        expr: |
          count by (job) (server_id:kvorum_voter unless on (job, server_id) (
            last_over_time(etcd_server_id{job=~".*kvorum.*"}[7d]) and on (job, instance) up{job=~".*kvorum.*"} == 0
              unless on (job, server_id) etcd_server_id{job=~".*kvorum.*"}
          ))
      # A target that leaves service discovery, such as a pod without an address, has no `up` series at all. So the next
      # rules track which targets should exist. `job` and `cluster_job` identify a cluster's members, or its backup agents.
      # They are expected for as long as a rule records job:kvorum_expected:since_seconds for them, from the time in its
      # value. Each Helm release has such a rule. Without one, they are expected for a day after their last target.
      - record: job:kvorum_targets:count
        expr: count without (instance, member) (up{job=~".*kvorum.*"} or up{cluster_job=~".*kvorum.*"})
      # Removed on purpose, together with their rule. The range outlasts that of every other memory of them.
      - record: job:kvorum_targets:retired
        expr: |
          last_over_time(job:kvorum_expected:since_seconds[2d])
            unless on (job, cluster_job) (job:kvorum_expected:since_seconds or job:kvorum_targets:count)
      - record: job:kvorum_targets:missing
        expr: |
          (job:kvorum_expected:since_seconds or on (job, cluster_job) last_over_time(job:kvorum_targets:count[1d]))
            unless on (job, cluster_job) (job:kvorum_targets:count or job:kvorum_targets:retired)
      # Missing, but just installed.
      - record: job:kvorum_targets:starting
        expr: job:kvorum_expected:since_seconds > time() unless on (job, cluster_job) job:kvorum_targets:count
      # On the list of a member that has a leader, but not scraped.
      - record: server_id:kvorum_member_missing
        expr: |
          group by (job, server_id, name) (
            kvorum_cluster_member{job=~".*kvorum.*"} and on (job, instance) etcd_server_has_leader{job=~".*kvorum.*"} == 1
          ) unless on (job, server_id) etcd_server_id{job=~".*kvorum.*"}
      # The members whose links should work: they have a leader, and raft runs. The value is 1 for a learner, otherwise 0.
      - record: server_id:kvorum_member_linkable
        expr: |
          etcd_server_id{job=~".*kvorum.*"} * on (job, instance) group_left () max by (job, instance) (etcd_server_is_learner{job=~".*kvorum.*"})
            and on (job, instance) etcd_server_has_leader{job=~".*kvorum.*"} == 1
            unless on (job, instance) idelta(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="raft"}[2m]) == 0
      # A missing member keeps the labels of the target that had its name, so a pod's alert outlasts the pod's address.
      - record: instance:kvorum_member_down
        expr: |
          up{job=~".*kvorum.*"} == 0
          or last_over_time(up{job=~".*kvorum.*", member!=""}[7d])
            and on (job, member) label_replace(server_id:kvorum_member_missing, "member", "$1", "name", "(.*)")
            unless on (job, member) up{job=~".*kvorum.*"}
      # The newest point of any agent of a cluster. An agent that has gone keeps its last value for a day. After that,
      # or if it has never run, it counts as 0 for as long as it is a target or is expected.
      - record: job:kvorum_backup_restorable:age_seconds
        expr: |
          time() - (
            max without (instance, member) (
              last_over_time(kvorum_backup_restorable_timestamp_seconds[1d]) or 0 * up{cluster_job=~".*kvorum.*"}
            )
            or on (job, cluster_job) 0 * job:kvorum_targets:missing{cluster_job=~".*kvorum.*"}
          ) unless on (job, cluster_job) job:kvorum_targets:retired

  - name: kvorum
    rules:
      # A voter that Prometheus has never reached may be up. That is assumed while a member has a leader.
      # The second part is for a cluster whose voters are no targets any more. Unless the alert already fires, it waits
      # for an installation, and for 4 minutes: after `helm uninstall`, the pods are gone before the release's rule is.
      - alert: KvorumMajorityDown
        expr: |
          group without (instance, member) (up{job=~".*kvorum.*"}) * on (job) group_left () (
            job:kvorum_voters_up:count <= job:kvorum_voters:count / 2 unless (
              job:kvorum_voters_not_down:count > job:kvorum_voters:count / 2
                and on (job) etcd_server_has_leader{job=~".*kvorum.*"} == 1
            )
          )
          or on (job) 0 * (job:kvorum_targets:count{job=~".*kvorum.*"} or on (job) job:kvorum_targets:missing{job=~".*kvorum.*"})
            unless on (job) up{job=~".*kvorum.*"} == 1
            unless on (job) (
              (job:kvorum_targets:starting or max_over_time(up{job=~".*kvorum.*"}[4m]) == 1)
                unless on (job) ALERTS{alertname="KvorumMajorityDown", alertstate="firing"}
            )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }}: no majority is up (voters up: {{ $value }})"
          runbook_url: docs/monitoring.md#kvorummajoritydown

      - alert: KvorumNoLeader
        expr: max without (instance, member) (etcd_server_has_leader{job=~".*kvorum.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.job }} has no leader and accepts no writes"
          runbook_url: docs/monitoring.md#kvorumnoleader

      - alert: KvorumCorrupt
        expr: max without (instance, member) (etcd_debugging_server_alarms{job=~".*kvorum.*", alarm_type="CORRUPT"}) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Cluster {{ $labels.job }}: the data of member
            {{ range printf "server_id:kvorum_member_name{job=%q,server_id=%q}" $labels.job $labels.server_id | query }}{{ .Labels.name }}{{ else }}{{ $labels.server_id }}{{ end }}
            differs from the majority's
          runbook_url: docs/monitoring.md#kvorumcorrupt

      - alert: KvorumNoSpace
        expr: max without (instance, member) (etcd_debugging_server_alarms{job=~".*kvorum.*", alarm_type="NOSPACE"}) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Cluster {{ $labels.job }}: member
            {{ range printf "server_id:kvorum_member_name{job=%q,server_id=%q}" $labels.job $labels.server_id | query }}{{ .Labels.name }}{{ else }}{{ $labels.server_id }}{{ end }}
            is out of space, so writes are refused
          runbook_url: docs/monitoring.md#kvorumnospace

      - alert: KvorumProcessCrashLoop
        expr: kvorum_process_crash_looping{job=~".*kvorum.*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: the {{ $labels.process }} process keeps crashing
          runbook_url: docs/monitoring.md#kvorumprocesscrashloop

      # Reads start late or time out; or none starts, and clients give up; or the apply process hangs. Latencies and queue
      # times would also show a client that only delays itself. A member without a leader has its own alerts.
      - alert: KvorumReadsNotServed
        expr: |
          (
            instance:kvorum_apply_read_delay_seconds:p90_rate2m > 0.25
            or rate(etcd_server_slow_read_indexes_total{job=~".*kvorum.*"}[2m]) > 0
            or rate(kvorum_apply_abandoned_reads_total{job=~".*kvorum.*"}[2m]) > 0
              and ignoring (kind) rate(kvorum_apply_queue_seconds_count{job=~".*kvorum.*", kind="read"}[2m]) == 0
            or max without (process) (
              idelta(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="apply"}[2m]) == 0
                and kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="apply"} > 0
            )
          ) unless etcd_server_has_leader{job=~".*kvorum.*"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} does not serve reads in time
          runbook_url: docs/monitoring.md#kvorumreadsnotserved

      - alert: KvorumStoreDamaged
        expr: increase(kvorum_store_damages_total{job=~".*kvorum.*"}[1h]) > 0 or kvorum_store_rebuilding{job=~".*kvorum.*"} == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} found a damaged file in its store
          runbook_url: docs/monitoring.md#kvorumstoredamaged

      # The second part finds a member that is not a target. A target that is down is that member if it had its ID,
      # and may be that member if it has never reported one.
      - alert: KvorumMemberDown
        expr: |
          instance:kvorum_member_down
          or server_id:kvorum_member_missing
            unless on (job, server_id) (last_over_time(etcd_server_id{job=~".*kvorum.*"}[7d]) and on (job, instance) instance:kvorum_member_down)
            unless on (job) (instance:kvorum_member_down unless on (job, instance) last_over_time(etcd_server_id{job=~".*kvorum.*"}[7d]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ or $labels.instance $labels.name }}{{ end }}
            of cluster {{ $labels.job }} is down{{ if $labels.server_id }} or is not a target of Prometheus{{ end }}
          runbook_url: docs/monitoring.md#kvorummemberdown

      - alert: KvorumMemberCutOff
        expr: etcd_server_has_leader{job=~".*kvorum.*"} == 0 or kvorum_raft_takes_part{job=~".*kvorum.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} is up but has no leader or is not participating in Raft
          runbook_url: docs/monitoring.md#kvorummembercutoff

      # Both ends must be linkable: a member that is down or cut off has its own alert. Two learners need no link.
      - alert: KvorumPeerLinkBroken
        expr: |
          etcd_network_active_peers{job=~".*kvorum.*"} == 0
            and on (job, instance) server_id:kvorum_member_linkable
            and on (job, Remote) label_replace(server_id:kvorum_member_linkable, "Remote", "$1", "server_id", "(.*)")
            unless (
              etcd_network_active_peers{job=~".*kvorum.*"}
                and on (job, instance) server_id:kvorum_member_linkable == 1
                and on (job, Remote) label_replace(server_id:kvorum_member_linkable == 1, "Remote", "$1", "server_id", "(.*)")
            )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} has no link to
            {{ range printf "server_id:kvorum_member_name{job=%q,server_id=%q}" $labels.job $labels.Remote | query }}{{ .Labels.name }}{{ else }}{{ $labels.Remote }}{{ end }}
          runbook_url: docs/monitoring.md#kvorumpeerlinkbroken

      # One member that reaches the URL proves it right. A member of 0.8.0 does not report that, so its link counts.
      - alert: KvorumPeerUrlSilent
        expr: |
          max by (job, Remote) (kvorum_raft_peer_url_answers{job=~".*kvorum.*"} or etcd_network_active_peers{job=~".*kvorum.*"}) == 0
            and on (job, Remote) label_replace(server_id:kvorum_member_linkable, "Remote", "$1", "server_id", "(.*)")
            and on (job, Remote) etcd_network_active_peers{job=~".*kvorum.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Cluster {{ $labels.job }}: no other member reaches
            {{ range printf "server_id:kvorum_member_name{job=%q,server_id=%q}" $labels.job $labels.Remote | query }}{{ .Labels.name }}{{ else }}{{ $labels.Remote }}{{ end }}
            at its peer URL
          runbook_url: docs/monitoring.md#kvorumpeerurlsilent

      # The member has not applied entries that it has, or the leader reports that it lacks many, or an old one.
      - alert: KvorumMemberBehind
        expr: |
          etcd_server_proposals_committed_total{job=~".*kvorum.*"} - etcd_server_proposals_applied_total{job=~".*kvorum.*"} > 5000
          or max without (server_id) (
            etcd_server_id{job=~".*kvorum.*"}
              * on (job, server_id) group_left () max by (job, server_id) (kvorum_raft_peer_lag_entries{job=~".*kvorum.*"})
          ) > 5000
          or max without (server_id) (
            etcd_server_id{job=~".*kvorum.*"}
              * on (job, server_id) group_left () max by (job, server_id) (
                kvorum_raft_peer_lag_entries{job=~".*kvorum.*"} and kvorum_raft_peer_lag_seconds{job=~".*kvorum.*"} > 10
              )
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} is {{ $value }} entries behind
          runbook_url: docs/monitoring.md#kvorummemberbehind

      - alert: KvorumProcessHangs
        expr: |
          idelta(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*"}[2m]) == 0
            and kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: the {{ $labels.process }} process hangs
          runbook_url: docs/monitoring.md#kvorumprocesshangs

      - alert: KvorumProcessRestarts
        expr: round(increase(kvorum_supervisor_restarts_total{job=~".*kvorum.*"}[15m])) >= 3
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: the {{ $labels.process }} process restarts repeatedly
          runbook_url: docs/monitoring.md#kvorumprocessrestarts

      - alert: KvorumManyElections
        expr: max without (instance, member) (increase(etcd_server_leader_changes_seen_total{job=~".*kvorum.*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.job }} changed its leader {{ $value | humanize }} times in 15 minutes"
          runbook_url: docs/monitoring.md#kvorummanyelections

      - alert: KvorumQuotaNearlyUsed
        expr: instance:etcd_mvcc_db:quota_ratio > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} has used {{ $value | humanizePercentage }} of its quota
          runbook_url: docs/monitoring.md#kvorumquotanearlyused

      - alert: KvorumDiskNearlyFull
        expr: |
          (kvorum_disk_free_bytes{job=~".*kvorum.*"} < 536870912 or
            kvorum_disk_free_bytes{job=~".*kvorum.*", directory="data"} and ignoring (directory) (
            kvorum_disk_headroom_bytes{job=~".*kvorum.*"} < 536870912 and
            etcd_mvcc_db_total_size_in_bytes{job=~".*kvorum.*"} > 0 or
            kvorum_disk_free_bytes{job=~".*kvorum.*", directory="data"} - ignoring (directory)
            kvorum_store_size_bytes{job=~".*kvorum.*"} < 536870912))
          or kvorum_disk_free_bytes{job=~".*kvorum.*"} < 20000000000
            and kvorum_disk_free_bytes{job=~".*kvorum.*"} / kvorum_disk_size_bytes{job=~".*kvorum.*"} < 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: {{ $value | humanize1024 }}B free on the disk of its {{ $labels.directory }} directory
          runbook_url: docs/monitoring.md#kvorumdisknearlyfull

      - alert: KvorumCertificateExpires
        expr: |
          (kvorum_certificate_ends_seconds{job=~".*kvorum.*"} - time() < 2592000 unless
            kvorum_certificate_ends_seconds{job=~".*kvorum.*"} - time() >= 0.2 *
            (kvorum_certificate_ends_seconds{job=~".*kvorum.*"} - kvorum_certificate_begins_seconds{job=~".*kvorum.*"}))
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: {{ $labels.file }} expires in {{ $value | humanizeDuration }}
          runbook_url: docs/monitoring.md#kvorumcertificateexpires

      - alert: KvorumReloadFailed
        expr: kvorum_reload_failed{job=~".*kvorum.*"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} cannot load {{ $labels.file }}
          runbook_url: docs/monitoring.md#kvorumreloadfailed

      - alert: KvorumSlowDisk
        expr: |
          instance:etcd_disk_wal_fsync_duration_seconds:p99_rate5m > 0.5
            or instance:etcd_disk_backend_commit_duration_seconds:p99_rate5m > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: p99 disk write latency is {{ $value | humanizeDuration }}
          runbook_url: docs/monitoring.md#kvorumslowdisk

      - alert: KvorumSlowNetwork
        expr: |
          instance_to:etcd_network_peer_round_trip_time_seconds:p99_rate5m > 0.15
            unless on (job, instance) etcd_server_is_learner{job=~".*kvorum.*"} == 1
            unless on (job, instance, To)
              label_replace(kvorum_cluster_member{job=~".*kvorum.*", role="learner"}, "To", "$1", "server_id", "(.*)")
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Cluster {{ $labels.job }}: p99 round-trip time from
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            to member
            {{ range printf "server_id:kvorum_member_name{job=%q,server_id=%q}" $labels.job $labels.To | query }}{{ .Labels.name }}{{ else }}{{ $labels.To }}{{ end }}
            is {{ $value | humanizeDuration }}
          runbook_url: docs/monitoring.md#kvorumslownetwork

      # Each protocol has its own ratio, so that the traffic of one cannot hide the failures of the other.
      - alert: KvorumCallsFail
        expr: |
          instance:grpc_server_failed:rate5m / instance:grpc_server_handled:rate5m > 0.05
            and instance:grpc_server_handled:rate5m > 0.1
          or label_replace(
            instance:kvorum_native_calls_failed:rate5m / instance:kvorum_native_calls:rate5m > 0.05
              and instance:kvorum_native_calls:rate5m > 0.1,
            "protocol", "native", "", ""
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: {{ $value | humanizePercentage }} of {{ or $labels.protocol `gRPC` }} requests fail
          runbook_url: docs/monitoring.md#kvorumcallsfail

      - alert: KvorumOverloaded
        expr: rate(kvorum_apply_too_many_requests_total{job=~".*kvorum.*"}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} is overloaded and rejects {{ $value | humanize }} requests per second
          runbook_url: docs/monitoring.md#kvorumoverloaded

      - alert: KvorumFewFileDescriptors
        expr: process_open_fds{job=~".*kvorum.*"} / process_max_fds{job=~".*kvorum.*"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} has used {{ $value | humanizePercentage }} of its file descriptors
          runbook_url: docs/monitoring.md#kvorumfewfiledescriptors

      - alert: KvorumBackupBehind
        expr: |
          job:kvorum_backup_restorable:age_seconds > 120 unless on (job, cluster_job) (
            job:kvorum_targets:starting unless on (job, cluster_job) ALERTS{alertname="KvorumBackupBehind", alertstate="firing"}
          )
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ or $labels.cluster_job $labels.job }}: the backup has no restorable point from the last 5 minutes"
          runbook_url: docs/monitoring.md#kvorumbackupbehind

      # The metrics are absent on a member without daily snapshots.
      - alert: KvorumDailySnapshotMissing
        expr: |
          kvorum_daily_snapshot_age_seconds{job=~".*kvorum.*"} and kvorum_daily_snapshot_failed{job=~".*kvorum.*"} == 1
            or kvorum_daily_snapshot_age_seconds{job=~".*kvorum.*"} > 97200
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }}: the daily snapshot has failed or is overdue, and none has succeeded for {{ $value | humanizeDuration }}
          runbook_url: docs/monitoring.md#kvorumdailysnapshotmissing

      # Unfinished uploads are left out: a key may lack that permission on purpose, and a lifecycle rule does the work.
      # The range bridges failed scrapes. If the agent stays away for longer, KvorumBackupBehind takes over.
      - alert: KvorumBackupFailing
        expr: last_over_time(kvorum_backup_failing{task!="uploads"}[5m]) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ or $labels.cluster_job $labels.job }}: the backup agent {{ $labels.instance }} keeps failing at its task {{ $labels.task }}"
          runbook_url: docs/monitoring.md#kvorumbackupfailing

      # The conflict is in the archive, so the last report counts while no agent reports.
      - alert: KvorumBackupConflict
        expr: |
          max without (instance, member) (
            kvorum_backup_conflicting_histories or on (job, cluster_job) last_over_time(kvorum_backup_conflicting_histories[1d])
          ) > 0 unless on (job, cluster_job) job:kvorum_targets:retired
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ or $labels.cluster_job $labels.job }}: another cluster has written to its archive, so a restore needs a choice"
          runbook_url: docs/monitoring.md#kvorumbackupconflict

      # It also compares with Prometheus' clock, for a single member or a whole cluster that is wrong.
      - alert: KvorumClockSkew
        expr: |
          (abs(kvorum_clock_skew_seconds{job=~".*kvorum.*"}) > 1 or max without (process) (
            abs(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="raft"} -
            timestamp(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="raft"})) > 10 and
            idelta(kvorum_process_last_turn_timestamp_seconds{job=~".*kvorum.*", process="raft"}[2m]) > 0))
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            The clock of
            {{ range printf "instance:kvorum_member_name{job=%q,instance=%q}" $labels.job $labels.instance | query }}{{ .Labels.name }}{{ else }}{{ $labels.instance }}{{ end }}
            of cluster {{ $labels.job }} is off by {{ $value | humanizeDuration }}
          runbook_url: docs/monitoring.md#kvorumclockskew
