# Unit tests of rules.yml: promtool test rules ops/prometheus/rules_test.yml
#
# The first one is a healthy cluster, in which no alert may fire. Each of the others has the failure that its alert is for.

rule_files: [rules.yml]
evaluation_interval: 1m
# Without this, promtool orders the groups at random, and an alert can see the recorded values of the previous minute.
group_eval_order: [kvorum-recorded, kvorum]

tests:
  - name: a healthy cluster with some traffic, one election, and one restarted process
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum-etcd", instance="a"}', values: "1x60"}
      - {series: 'up{job="kvorum-etcd", instance="b"}', values: "1x20 0 0 1x40"}
      - {series: 'up{job="kvorum-etcd", instance="c"}', values: "1x60"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="a"}', values: "1x60"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="b"}', values: "1x20 0 0 1x40"}
      - {series: 'kvorum_raft_takes_part{job="kvorum-etcd", instance="a"}', values: "1x60"}
      - {series: 'kvorum_raft_takes_part{job="kvorum-etcd", instance="b"}', values: "1x20 0 0 1x40"}
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="a", server_id="1", alarm_type="CORRUPT"}', values: "0x60"}
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="a", server_id="1", alarm_type="NOSPACE"}', values: "0x60"}
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="a"}', values: "0+60000x60"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="a"}', values: "0+60000x60"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="b"}', values: "0+59990x60"}
      - {series: 'kvorum_supervisor_restarts_total{job="kvorum-etcd", instance="a", process="watch"}', values: "0x20 1x40"}
      - {series: 'kvorum_process_crash_looping{job="kvorum-etcd", instance="a", process="watch"}', values: "0x20 1 0x39"}
      - {series: 'kvorum_store_damages_total{job="kvorum-etcd", instance="a"}', values: "0x60"}
      - {series: 'kvorum_store_rebuilding{job="kvorum-etcd", instance="a"}', values: "0x60"}
      - {series: 'etcd_server_leader_changes_seen_total{job="kvorum-etcd", instance="a"}', values: "1x20 2x40"}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kvorum-etcd", instance="a"}', values: "1e9x60"}
      - {series: 'etcd_server_quota_backend_bytes{job="kvorum-etcd", instance="a"}', values: "2e9x60"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "50e9x60"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "1e12x60"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="0.002"}', values: "0+60x60"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="+Inf"}', values: "0+60x60"}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="0.002"}', values: "0+60x60"}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="+Inf"}', values: "0+60x60"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum-etcd", instance="a", To="2", le="0.0008"}', values: "0+12x60"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum-etcd", instance="a", To="2", le="+Inf"}', values: "0+12x60"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+6000x60"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+60x60"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="bidi_stream", grpc_method="Watch", grpc_code="Unavailable"}', values: "0+6000x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Put", code="OK"}', values: "0+6000x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Put", code="Unavailable"}', values: "0+60x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Range", code="OutOfRange"}', values: "0+6000x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Range", code="Canceled"}', values: "0+6000x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="stream", method="Watch", code="Unavailable"}', values: "0+6000x60"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="b", type="unary", method="Put", code="Unavailable"}', values: "0+1x60"}
      - {series: 'kvorum_apply_too_many_requests_total{job="kvorum-etcd", instance="a"}', values: "0x60"}
      - {series: 'process_open_fds{job="kvorum-etcd", instance="a"}', values: "400x60"}
      - {series: 'process_max_fds{job="kvorum-etcd", instance="a"}', values: "1024x60"}
      - {series: 'kvorum_certificate_ends_seconds{job="kvorum-etcd", instance="a", file="ca.pem"}', values: "1e7x60"}
      - {series: 'kvorum_reload_failed{job="kvorum-etcd", instance="a", file="peer.key"}', values: "0x57 1x2"}
      # a real etcd beside it, which is down: that is not for these alerts
      - {series: 'up{job="etcd", instance="x"}', values: "0x60"}
      - {series: 'etcd_server_has_leader{job="etcd", instance="x"}', values: "0x60"}
    alert_rule_test:
      - {eval_time: 23m, alertname: KvorumMemberDown}
      - {eval_time: 25m, alertname: KvorumManyElections}
      - {eval_time: 25m, alertname: KvorumProcessRestarts}
      - {eval_time: 21m, alertname: KvorumProcessCrashLoop}
      - {eval_time: 60m, alertname: KvorumStoreDamaged}
      - {eval_time: 60m, alertname: KvorumMajorityDown}
      - {eval_time: 60m, alertname: KvorumNoLeader}
      - {eval_time: 60m, alertname: KvorumCorrupt}
      - {eval_time: 60m, alertname: KvorumNoSpace}
      - {eval_time: 60m, alertname: KvorumMemberDown}
      - {eval_time: 60m, alertname: KvorumMemberCutOff}
      - {eval_time: 60m, alertname: KvorumMemberBehind}
      - {eval_time: 60m, alertname: KvorumQuotaNearlyUsed}
      - {eval_time: 60m, alertname: KvorumDiskNearlyFull}
      - {eval_time: 60m, alertname: KvorumCertificateExpires}
      - {eval_time: 60m, alertname: KvorumReloadFailed}  # a renewal is in progress
      - {eval_time: 60m, alertname: KvorumSlowDisk}
      - {eval_time: 60m, alertname: KvorumSlowNetwork}
      - {eval_time: 60m, alertname: KvorumCallsFail}
      - {eval_time: 60m, alertname: KvorumOverloaded}
      - {eval_time: 60m, alertname: KvorumReadsNotServed}
      - {eval_time: 60m, alertname: KvorumFewFileDescriptors}
      - {eval_time: 60m, alertname: KvorumBackupBehind}  # it has no continuous backup

  - name: two of three members are down
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum-etcd", instance="a"}', values: "1x20"}
      - {series: 'up{job="kvorum-etcd", instance="b"}', values: "1x5 0x15"}
      - {series: 'up{job="kvorum-etcd", instance="c"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 5m, alertname: KvorumMajorityDown}  # one is down
      - eval_time: 8m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 8m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: c}
            exp_annotations:
              summary: "c of cluster kvorum-etcd is down"
              runbook_url: docs/monitoring.md#kvorummemberdown

  - name: two followers have no link, and nobody reaches the peer URL of one of them
    interval: 1m
    input_series:
      - {series: 'kvorum_cluster_member{job="kvorum-etcd", instance="a", server_id="3", name="n3", role="voter"}', values: "1x10"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="a", server_id="1"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-etcd", instance="a"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="a"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-etcd", instance="a", Local="1", Remote="2"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-etcd", instance="a", Local="1", Remote="3"}', values: "1x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-etcd", instance="a", Local="1", Remote="2"}', values: "1x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-etcd", instance="a", Local="1", Remote="3"}', values: "0x10"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="b", server_id="2"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-etcd", instance="b"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="b"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-etcd", instance="b", Local="2", Remote="3"}', values: "0x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-etcd", instance="b", Local="2", Remote="3"}', values: "0x10"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="c", server_id="3"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-etcd", instance="c"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="c"}', values: "1x10"}
    alert_rule_test:
      - {eval_time: 4m, alertname: KvorumPeerLinkBroken}
      - {eval_time: 4m, alertname: KvorumPeerUrlSilent}
      - eval_time: 6m
        alertname: KvorumPeerLinkBroken
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b, Local: "2", Remote: "3"}
            exp_annotations:
              summary: "b of cluster kvorum-etcd has no link to n3"
              runbook_url: docs/monitoring.md#kvorumpeerlinkbroken
      - eval_time: 6m
        alertname: KvorumPeerUrlSilent
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, Remote: "3"}
            exp_annotations:
              summary: "Cluster kvorum-etcd: no other member reaches n3 at its peer URL"
              runbook_url: docs/monitoring.md#kvorumpeerurlsilent

  - name: links that need no alert of their own
    interval: 1m
    input_series:
      # 1 cannot dial 2 and 3. But 3 reaches 2, and 2 runs 0.8.0, so it may reach 3.
      - {series: 'etcd_server_id{job="kvorum-nat", instance="a", server_id="1"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-nat", instance="a"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-nat", instance="a"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-nat", instance="a", Local="1", Remote="2"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-nat", instance="a", Local="1", Remote="3"}', values: "1x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-nat", instance="a", Local="1", Remote="2"}', values: "0x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-nat", instance="a", Local="1", Remote="3"}', values: "0x10"}
      - {series: 'etcd_server_id{job="kvorum-nat", instance="b", server_id="2"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-nat", instance="b"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-nat", instance="b"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-nat", instance="b", Local="2", Remote="3"}', values: "1x10"}
      - {series: 'etcd_server_id{job="kvorum-nat", instance="c", server_id="3"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-nat", instance="c"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-nat", instance="c"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-nat", instance="c", Local="3", Remote="2"}', values: "1x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-nat", instance="c", Local="3", Remote="2"}', values: "1x10"}
      # 2 is cut off, and 3 is down.
      - {series: 'etcd_server_id{job="kvorum-down", instance="a", server_id="1"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-down", instance="a"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-down", instance="a"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-down", instance="a", Local="1", Remote="2"}', values: "0x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-down", instance="a", Local="1", Remote="3"}', values: "0x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-down", instance="a", Local="1", Remote="2"}', values: "0x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-down", instance="a", Local="1", Remote="3"}', values: "0x10"}
      - {series: 'etcd_server_id{job="kvorum-down", instance="b", server_id="2"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-down", instance="b"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-down", instance="b"}', values: "0x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-down", instance="b", Local="2", Remote="1"}', values: "0x10"}
      - {series: 'kvorum_raft_peer_url_answers{job="kvorum-down", instance="b", Local="2", Remote="1"}', values: "0x10"}
      # The raft process of 2 hangs, so its gauges stand still.
      - {series: 'etcd_server_id{job="kvorum-hung", instance="a", server_id="1"}', values: "1x10"}
      - {series: 'etcd_server_id{job="kvorum-hung", instance="b", server_id="2"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-hung", instance="a"}', values: "0x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-hung", instance="b"}', values: "0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-hung", instance="a"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-hung", instance="b"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-hung", instance="a", Local="1", Remote="2"}', values: "0x10"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-hung", instance="b", process="raft"}', values: "5x10"}
      # Two learners.
      - {series: 'etcd_server_id{job="kvorum-sites", instance="a", server_id="1"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-sites", instance="a"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-sites", instance="a"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-sites", instance="a", Local="1", Remote="2"}', values: "0x10"}
      - {series: 'etcd_server_id{job="kvorum-sites", instance="b", server_id="2"}', values: "1x10"}
      - {series: 'etcd_server_is_learner{job="kvorum-sites", instance="b"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-sites", instance="b"}', values: "1x10"}
      - {series: 'etcd_network_active_peers{job="kvorum-sites", instance="b", Local="2", Remote="1"}', values: "0x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumPeerLinkBroken}
      - {eval_time: 10m, alertname: KvorumPeerUrlSilent}

  - name: no member knows a leader; before, one was cut off
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="a"}', values: "1x10 0x10"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="b"}', values: "0x20"}
      - {series: 'kvorum_raft_takes_part{job="kvorum-etcd", instance="a"}', values: "1x20"}
      - {series: 'kvorum_raft_takes_part{job="kvorum-etcd", instance="b"}', values: "1x20"}
      - {series: 'kvorum_raft_takes_part{job="kvorum-etcd", instance="c"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumNoLeader}
      - eval_time: 10m
        alertname: KvorumMemberCutOff
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum-etcd is up but has no leader or is not participating in Raft"
              runbook_url: docs/monitoring.md#kvorummembercutoff
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: c}
            exp_annotations:
              summary: "c of cluster kvorum-etcd is up but has no leader or is not participating in Raft"
              runbook_url: docs/monitoring.md#kvorummembercutoff
      - eval_time: 13m
        alertname: KvorumNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd has no leader and accepts no writes"
              runbook_url: docs/monitoring.md#kvorumnoleader

  - name: two members report the alarms of a third
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="a", server_id="7f", alarm_type="CORRUPT"}', values: "0 1"}
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="b", server_id="7f", alarm_type="CORRUPT"}', values: "0 1"}
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="a", server_id="7f", alarm_type="NOSPACE"}', values: "0 1"}
    alert_rule_test:
      - eval_time: 1m
        alertname: KvorumCorrupt
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd, server_id: 7f, alarm_type: CORRUPT}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the data of member 7f differs from the majority's"
              runbook_url: docs/monitoring.md#kvorumcorrupt
      - eval_time: 1m
        alertname: KvorumNoSpace
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd, server_id: 7f, alarm_type: NOSPACE}
            exp_annotations:
              summary: "Cluster kvorum-etcd: member 7f is out of space, so writes are refused"
              runbook_url: docs/monitoring.md#kvorumnospace

  - name: one member applies nothing any more (b), and one receives nothing (c)
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="a"}', values: "0+1000x30"}
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="b"}', values: "0+1000x30"}
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="c"}', values: "0x30"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="a"}', values: "0+1000x30"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="b"}', values: "0x30"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="c"}', values: "0x30"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="c", server_id="3"}', values: "1x30"}
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum-etcd", instance="a", server_id="3"}', values: "0+1000x30"}
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum-etcd", instance="b", server_id="3"}', values: "0x30"}
      # a member that is down has its own alert
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum-etcd", instance="a", server_id="4"}', values: "0+1000x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum-etcd is 20000 entries behind"
              runbook_url: docs/monitoring.md#kvorummemberbehind
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: c}
            exp_annotations:
              summary: "c of cluster kvorum-etcd is 20000 entries behind"
              runbook_url: docs/monitoring.md#kvorummemberbehind

  - name: a standby lacks few entries but many seconds (c), and a distant one keeps up (d)
    interval: 1m
    input_series:
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="c", server_id="3"}', values: "1x30"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="d", server_id="4"}', values: "1x30"}
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum-etcd", instance="a", server_id="3"}', values: "220x30"}
      - {series: 'kvorum_raft_peer_lag_seconds{job="kvorum-etcd", instance="a", server_id="3"}', values: "22x30"}
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum-etcd", instance="a", server_id="4"}', values: "900x30"}
      - {series: 'kvorum_raft_peer_lag_seconds{job="kvorum-etcd", instance="a", server_id="4"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumMemberBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: c}
            exp_annotations:
              summary: "c of cluster kvorum-etcd is 220 entries behind"
              runbook_url: docs/monitoring.md#kvorummemberbehind

  - name: busy members without any lag are scraped at different moments
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="a"}', values: "0+60000x30"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="a"}', values: "0+60000x30"}
      - {series: 'etcd_server_proposals_committed_total{job="kvorum-etcd", instance="b"}', values: "10000+60000x30"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum-etcd", instance="b"}', values: "10000+60000x30"}
    alert_rule_test:
      - {eval_time: 20m, alertname: KvorumMemberBehind}

  - name: members are named while they are down, by their last report (a) or their target (b), and in alarms
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum-etcd", instance="a"}', values: "1x2 0x30"}
      - {series: 'kvorum_member_start_time_seconds{job="kvorum-etcd", instance="a", name="earlier"}', values: "100 stale"}
      - {series: 'kvorum_member_start_time_seconds{job="kvorum-etcd", instance="a", name="n1"}', values: "_ 200x1 stale"}
      - {series: 'up{job="kvorum-etcd", instance="b", member="n2"}', values: "0x30"}
      - {series: 'kvorum_cluster_member{job="kvorum-etcd", instance="c", server_id="7f", name="n1", role="voter"}', values: "1x30"}
      - {series: 'kvorum_cluster_member{job="kvorum-etcd", instance="d", server_id="7f", name="n1", role="voter"}', values: "1x30"}
      - {series: 'etcd_debugging_server_alarms{job="kvorum-etcd", instance="c", server_id="7f", alarm_type="NOSPACE"}', values: "1x30"}
    alert_rule_test:
      - eval_time: 20m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "n1 of cluster kvorum-etcd is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b, member: n2}
            exp_annotations:
              summary: "n2 of cluster kvorum-etcd is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
      - eval_time: 20m
        alertname: KvorumNoSpace
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd, server_id: 7f, alarm_type: NOSPACE}
            exp_annotations:
              summary: "Cluster kvorum-etcd: member n1 is out of space, so writes are refused"
              runbook_url: docs/monitoring.md#kvorumnospace

  - name: a member is not a target, and a process of another hangs
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum-etcd", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum-etcd", instance="a", server_id="1"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum-etcd", instance="a", server_id="1", name="n1", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum-etcd", instance="a", server_id="2", name="n2", role="voter"}', values: "1x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="a", process="raft"}', values: "1+60x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="a", process="watch"}', values: "1+60x5 301x15"}
    alert_rule_test:
      - {eval_time: 8m, alertname: KvorumProcessHangs}
      - eval_time: 15m
        alertname: KvorumProcessHangs
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, process: watch}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: the watch process hangs"
              runbook_url: docs/monitoring.md#kvorumprocesshangs
      - eval_time: 15m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, server_id: "2", name: n2}
            exp_annotations:
              summary: "n2 of cluster kvorum-etcd is down or is not a target of Prometheus"
              runbook_url: docs/monitoring.md#kvorummemberdown

  - name: a process ends every two minutes, and with it the leadership
    interval: 1m
    input_series:
      - {series: 'kvorum_supervisor_restarts_total{job="kvorum-etcd", instance="a", process="raft"}', values: "0 0 1 1 2 2 3 3 4 4 5 5 6 6 7 7"}
      - {series: 'etcd_server_leader_changes_seen_total{job="kvorum-etcd", instance="a"}', values: "0 0 1 1 2 2 3 3 4 4 5 5 6 6 7 7"}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumProcessRestarts
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, process: raft}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: the raft process restarts repeatedly"
              runbook_url: docs/monitoring.md#kvorumprocessrestarts
      - eval_time: 15m
        alertname: KvorumManyElections
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd changed its leader 7 times in 15 minutes"
              runbook_url: docs/monitoring.md#kvorummanyelections

  - name: a process keeps crashing for five minutes, and a store is damaged and rebuilt
    interval: 1m
    input_series:
      - {series: 'kvorum_process_crash_looping{job="kvorum-etcd", instance="a", process="watch"}', values: "0 0 1x4 0x80"}
      - {series: 'kvorum_store_damages_total{job="kvorum-etcd", instance="b"}', values: "0 0 1x80"}
      - {series: 'kvorum_store_rebuilding{job="kvorum-etcd", instance="b"}', values: "0 0 1 0x80"}
    alert_rule_test:
      - eval_time: 4m
        alertname: KvorumProcessCrashLoop
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd, instance: a, process: watch}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: the watch process keeps crashing"
              runbook_url: docs/monitoring.md#kvorumprocesscrashloop
      - {eval_time: 8m, alertname: KvorumProcessCrashLoop}
      - eval_time: 30m
        alertname: KvorumStoreDamaged
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum-etcd found a damaged file in its store"
              runbook_url: docs/monitoring.md#kvorumstoredamaged
      - {eval_time: 70m, alertname: KvorumStoreDamaged}

  - name: a member that exports its headroom is reported only if little of it is left
    interval: 1m
    input_series:
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "2684354560x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "10e9x20"}
      - {series: 'kvorum_disk_headroom_bytes{job="kvorum-etcd", instance="a"}', values: "5e8x20"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kvorum-etcd", instance="a"}', values: "2e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="b", directory="data"}', values: "2684354560x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="b", directory="data"}', values: "10e9x20"}
      - {series: 'kvorum_disk_headroom_bytes{job="kvorum-etcd", instance="b"}', values: "2e9x20"}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, directory: data}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 2.5GiB free on the disk of its data directory"
              runbook_url: docs/monitoring.md#kvorumdisknearlyfull

  - name: a disk is reported if a second copy of the store hardly fits, unless it holds only the WAL
    interval: 1m
    input_series:
      - {series: 'kvorum_store_size_bytes{job="kvorum-etcd", instance="a"}', values: "2.3e9x20"}
      - {series: 'kvorum_store_size_bytes{job="kvorum-etcd", instance="b"}', values: "1e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "2684354560x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "10e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="wal"}', values: "2684354560x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="a", directory="wal"}', values: "10e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="b", directory="data"}', values: "2684354560x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="b", directory="data"}', values: "4e9x20"}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, directory: data}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 2.5GiB free on the disk of its data directory"
              runbook_url: docs/monitoring.md#kvorumdisknearlyfull

  - name: a second copy of the store has the size of its files, not that of its data
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kvorum-etcd", instance="a"}', values: "1.2e9x20"}
      - {series: 'kvorum_store_size_bytes{job="kvorum-etcd", instance="a"}', values: "2.3e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "2684354560x20"}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kvorum-etcd", instance="b"}', values: "2.3e9x20"}
      - {series: 'kvorum_store_size_bytes{job="kvorum-etcd", instance="b"}', values: "2e8x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="b", directory="data"}', values: "2684354560x20"}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, directory: data}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 2.5GiB free on the disk of its data directory"
              runbook_url: docs/monitoring.md#kvorumdisknearlyfull

  - name: the quota and the disk are nearly used up, few file descriptors are left, and a certificate expires
    interval: 1m
    input_series:
      - {series: 'kvorum_certificate_ends_seconds{job="kvorum-etcd", instance="a", file="ca.pem"}', values: "87300x20"}
      - {series: 'kvorum_reload_failed{job="kvorum-etcd", instance="a", file="peer.key"}', values: "1x20"}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kvorum-etcd", instance="a"}', values: "1.8e9x20"}
      - {series: 'etcd_server_quota_backend_bytes{job="kvorum-etcd", instance="a"}', values: "2e9x20"}
      - {series: 'kvorum_disk_free_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "1073741824x20"}
      - {series: 'kvorum_disk_size_bytes{job="kvorum-etcd", instance="a", directory="data"}', values: "100e9x20"}
      - {series: 'process_open_fds{job="kvorum-etcd", instance="a"}', values: "922x20"}
      - {series: 'process_max_fds{job="kvorum-etcd", instance="a"}', values: "1024x20"}
    alert_rule_test:
      - eval_time: 15m
        alertname: KvorumQuotaNearlyUsed
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd has used 90% of its quota"
              runbook_url: docs/monitoring.md#kvorumquotanearlyused
      - eval_time: 15m
        alertname: KvorumDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, directory: data}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 1GiB free on the disk of its data directory"
              runbook_url: docs/monitoring.md#kvorumdisknearlyfull
      - eval_time: 15m
        alertname: KvorumCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, file: ca.pem}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: ca.pem expires in 1d 0h 0m 0s"
              runbook_url: docs/monitoring.md#kvorumcertificateexpires
      - eval_time: 15m
        alertname: KvorumReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, file: peer.key}
            exp_annotations:
              summary: "a of cluster kvorum-etcd cannot load peer.key"
              runbook_url: docs/monitoring.md#kvorumreloadfailed
      - eval_time: 15m
        alertname: KvorumFewFileDescriptors
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd has used 90.04% of its file descriptors"
              runbook_url: docs/monitoring.md#kvorumfewfiledescriptors

  - name: the disk and the network are slow
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="0.512"}', values: "0x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="1.024"}', values: "0+60x20"}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kvorum-etcd", instance="a", le="+Inf"}', values: "0+60x20"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum-etcd", instance="a", To="2", le="0.2048"}', values: "0x20"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum-etcd", instance="a", To="2", le="0.4096"}', values: "0+12x20"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum-etcd", instance="a", To="2", le="+Inf"}', values: "0+12x20"}
    alert_rule_test:
      - eval_time: 16m
        alertname: KvorumSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: p99 disk write latency is 1.019s"
              runbook_url: docs/monitoring.md#kvorumslowdisk
      - eval_time: 16m
        alertname: KvorumSlowNetwork
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, To: "2"}
            exp_annotations:
              summary: "Cluster kvorum-etcd: p99 round-trip time from a to member 2 is 407.6ms"
              runbook_url: docs/monitoring.md#kvorumslownetwork

  - name: reads start late (a), time out beside fast serializable ones (b), never start (c), or apply hangs (d)
    interval: 1m
    input_series:
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="0.128"}', values: "0+400x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="0.256"}', values: "0+400x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="1.024"}', values: "0+600x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="+Inf"}', values: "0+600x20"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="a"}', values: "1x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="0.128"}', values: "0+6000x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="0.256"}', values: "0+6000x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="1.024"}', values: "0+6006x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="+Inf"}', values: "0+6006x20"}
      - {series: 'etcd_server_slow_read_indexes_total{job="kvorum-etcd", instance="b"}', values: "0+6x20"}
      - {series: 'kvorum_apply_abandoned_reads_total{job="kvorum-etcd", instance="c"}', values: "0+60x20"}
      - {series: 'kvorum_apply_queue_seconds_count{job="kvorum-etcd", instance="c", kind="read"}', values: "500x20"}
      - {series: 'kvorum_apply_queue_seconds_count{job="kvorum-etcd", instance="c", kind="write"}', values: "0+60x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="d", process="apply"}', values: "1000x20"}
    alert_rule_test:
      - {eval_time: 5m, alertname: KvorumReadsNotServed}
      - eval_time: 7m
        alertname: KvorumReadsNotServed
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd does not serve reads in time"
              runbook_url: docs/monitoring.md#kvorumreadsnotserved
          - exp_labels: {severity: critical, job: kvorum-etcd, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum-etcd does not serve reads in time"
              runbook_url: docs/monitoring.md#kvorumreadsnotserved
          - exp_labels: {severity: critical, job: kvorum-etcd, instance: c}
            exp_annotations:
              summary: "c of cluster kvorum-etcd does not serve reads in time"
              runbook_url: docs/monitoring.md#kvorumreadsnotserved
          - exp_labels: {severity: critical, job: kvorum-etcd, instance: d}
            exp_annotations:
              summary: "d of cluster kvorum-etcd does not serve reads in time"
              runbook_url: docs/monitoring.md#kvorumreadsnotserved

  - name: a client delays and gives up its own reads (a), and members are idle (b), cut off (c), starting (d) or stall once (e)
    interval: 1m
    input_series:
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="0.128"}', values: "0+6000x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="0.256"}', values: "0+6000x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="1.024"}', values: "0+6060x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="a", le="+Inf"}', values: "0+6060x20"}
      - {series: 'kvorum_apply_queue_seconds_bucket{job="kvorum-etcd", instance="a", kind="read", le="0.128"}', values: "0+0x20"}
      - {series: 'kvorum_apply_queue_seconds_bucket{job="kvorum-etcd", instance="a", kind="read", le="0.256"}', values: "0+0x20"}
      - {series: 'kvorum_apply_queue_seconds_bucket{job="kvorum-etcd", instance="a", kind="read", le="1.024"}', values: "0+6060x20"}
      - {series: 'kvorum_apply_queue_seconds_bucket{job="kvorum-etcd", instance="a", kind="read", le="+Inf"}', values: "0+6060x20"}
      - {series: 'kvorum_apply_queue_seconds_count{job="kvorum-etcd", instance="a", kind="read"}', values: "0+6060x20"}
      - {series: 'kvorum_apply_abandoned_reads_total{job="kvorum-etcd", instance="a"}', values: "0+3000x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="a", process="apply"}', values: "1000+60x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="0.128"}', values: "0+0x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="0.256"}', values: "0+0x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="1.024"}', values: "0+0x20"}
      - {series: 'kvorum_apply_read_delay_seconds_bucket{job="kvorum-etcd", instance="b", le="+Inf"}', values: "0+0x20"}
      - {series: 'kvorum_apply_queue_seconds_count{job="kvorum-etcd", instance="b", kind="read"}', values: "0x20"}
      - {series: 'kvorum_apply_abandoned_reads_total{job="kvorum-etcd", instance="b"}', values: "7x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="b", process="apply"}', values: "1000+60x20"}
      - {series: 'etcd_server_slow_read_indexes_total{job="kvorum-etcd", instance="c"}', values: "0+60x20"}
      - {series: 'etcd_server_has_leader{job="kvorum-etcd", instance="c"}', values: "0x20"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum-etcd", instance="d", process="apply"}', values: "0x20"}
      - {series: 'etcd_server_slow_read_indexes_total{job="kvorum-etcd", instance="e"}', values: "0x5 90x15"}
    alert_rule_test:
      - {eval_time: 7m, alertname: KvorumReadsNotServed}
      - {eval_time: 11m, alertname: KvorumReadsNotServed}
      - {eval_time: 20m, alertname: KvorumReadsNotServed}

  - name: calls fail, and writes are refused
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+540x20"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+60x20"}
      - {series: 'kvorum_apply_too_many_requests_total{job="kvorum-etcd", instance="a"}', values: "0+120x20"}
    alert_rule_test:
      - eval_time: 16m
        alertname: KvorumCallsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 10% of gRPC requests fail"
              runbook_url: docs/monitoring.md#kvorumcallsfail
      - eval_time: 16m
        alertname: KvorumOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum-etcd is overloaded and rejects 2 requests per second"
              runbook_url: docs/monitoring.md#kvorumoverloaded

  - name: native calls fail, beside much healthy gRPC traffic (a), failing gRPC calls (b) and idle clients
    interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="a", grpc_type="unary", grpc_method="Put", grpc_code="OK"}', values: "0+600000x20"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Put", code="OK"}', values: "0+480x20"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="AuthStatus", code="OK"}', values: "0+9000x20"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="b", grpc_type="unary", grpc_method="AuthStatus", grpc_code="OK"}', values: "0+9000x20"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="a", type="unary", method="Put", code="Unavailable"}', values: "0+120x20"}
      - {series: 'grpc_server_handled_total{job="kvorum-etcd", instance="b", grpc_type="unary", grpc_method="Put", grpc_code="Unavailable"}', values: "0+60x20"}
      - {series: 'kvorum_native_calls_total{job="kvorum-etcd", instance="b", type="unary", method="Txn", code="ResourceExhausted"}', values: "0+60x20"}
    alert_rule_test:
      - eval_time: 16m
        alertname: KvorumCallsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: a, protocol: native}
            exp_annotations:
              summary: "a of cluster kvorum-etcd: 20% of native requests fail"
              runbook_url: docs/monitoring.md#kvorumcallsfail
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum-etcd: 100% of gRPC requests fail"
              runbook_url: docs/monitoring.md#kvorumcallsfail
          - exp_labels: {severity: warning, job: kvorum-etcd, instance: b, protocol: native}
            exp_annotations:
              summary: "b of cluster kvorum-etcd: 100% of native requests fail"
              runbook_url: docs/monitoring.md#kvorumcallsfail

  - name: a backup agent runs but stores nothing for ten minutes
    interval: 1m
    input_series:
      - {series: 'up{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "1x30"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "0+60x10 600x9 1260+60x9"}
    alert_rule_test:
      - {eval_time: 14m, alertname: KvorumBackupBehind}
      - eval_time: 17m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind
      - {eval_time: 23m, alertname: KvorumBackupBehind}

  - name: the only backup agent dies, and later stops being a target
    interval: 1m
    input_series:
      - {series: 'up{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "1x10 0x9 stale"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "0+60x10 stale"}
    alert_rule_test:
      - {eval_time: 14m, alertname: KvorumBackupBehind}
      - eval_time: 17m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind
      - {eval_time: 19m, alertname: KvorumMemberDown}
      - {eval_time: 19m, alertname: KvorumMajorityDown}
      - eval_time: 60m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: a backup agent is a target, but has not run within a day
    interval: 1m
    input_series:
      - {series: 'up{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "0x10"}
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: one of two backup agents dies, and the other restarts
    interval: 1m
    input_series:
      - {series: 'up{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "1x5 0x25"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "0+60x5 stale"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum-etcd", instance="b"}', values: "1x30"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum-etcd", instance="b"}', values: "0+60x18 0 0 1260+60x9"}
    alert_rule_test:
      - {eval_time: 15m, alertname: KvorumBackupBehind}
      - {eval_time: 20m, alertname: KvorumBackupBehind}
      - {eval_time: 30m, alertname: KvorumBackupBehind}

  - name: a bucket refuses deletions for good, and a snapshot for a moment
    interval: 1m
    input_series:
      - {series: 'kvorum_backup_failing{job="continuous-backup", cluster_job="kvorum-etcd", instance="a", task="retention"}', values: "0x4 1x25"}
      - {series: 'kvorum_backup_failing{job="continuous-backup", cluster_job="kvorum-etcd", instance="a", task="snapshot"}', values: "0x14 1x9 0x5"}
      - {series: 'kvorum_backup_failing{job="continuous-backup", cluster_job="kvorum-etcd", instance="a", task="uploads"}', values: "1x30"}
    alert_rule_test:
      - {eval_time: 19m, alertname: KvorumBackupFailing}
      - eval_time: 22m
        alertname: KvorumBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd, instance: a, task: retention}
            exp_annotations:
              summary: "Cluster kvorum-etcd: the backup agent a keeps failing at its task retention"
              runbook_url: docs/monitoring.md#kvorumbackupfailing

  - name: the agent of a drill writes to the archive, and its history expires
    interval: 1m
    input_series:
      - {series: 'kvorum_backup_conflicting_histories{job="continuous-backup", cluster_job="kvorum-etcd", instance="a"}', values: "0x4 2x9 0x5"}
      - {series: 'kvorum_backup_conflicting_histories{job="continuous-backup", cluster_job="kvorum-etcd", instance="b"}', values: "0x5 2x8 0x5"}
    alert_rule_test:
      - {eval_time: 4m, alertname: KvorumBackupConflict}
      - eval_time: 6m
        alertname: KvorumBackupConflict
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum-etcd}
            exp_annotations:
              summary: "Cluster kvorum-etcd: another cluster has written to its archive, so a restore needs a choice"
              runbook_url: docs/monitoring.md#kvorumbackupconflict
      - {eval_time: 16m, alertname: KvorumBackupConflict}

  - name: one member's clock is behind for five minutes
    interval: 1m
    input_series:
      - {series: 'kvorum_clock_skew_seconds{job="kvorum", instance="a"}', values: "0.2x15"}
      - {series: 'kvorum_clock_skew_seconds{job="kvorum", instance="b"}', values: "0x4 -90x4 0x5"}
    alert_rule_test:
      - {eval_time: 5m, alertname: KvorumClockSkew}
      - eval_time: 7m
        alertname: KvorumClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: b}
            exp_annotations:
              summary: "The clock of b of cluster kvorum is off by 1m 30s"
              runbook_url: docs/monitoring.md#kvorumclockskew
      - {eval_time: 11m, alertname: KvorumClockSkew}

  - name: a single member's clock is an hour ahead, and another member hangs
    interval: 1m
    input_series:
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum", instance="a", process="raft"}', values: "3600+60x10"}
      - {series: 'kvorum_process_last_turn_timestamp_seconds{job="kvorum", instance="b", process="raft"}', values: "0 60x9"}
    alert_rule_test:
      - eval_time: 7m
        alertname: KvorumClockSkew
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: a}
            exp_annotations:
              summary: "The clock of a of cluster kvorum is off by 1h 0m 0s"
              runbook_url: docs/monitoring.md#kvorumclockskew

  - name: the quota is nearly used, but by history that can be reclaimed
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kvorum", instance="a"}', values: "1.9e9x20"}
      - {series: 'kvorum_reclaim_available_bytes{job="kvorum", instance="a"}', values: "1e9x20"}
      - {series: 'etcd_server_quota_backend_bytes{job="kvorum", instance="a"}', values: "2e9x20"}
    alert_rule_test:
      - {eval_time: 15m, alertname: KvorumQuotaNearlyUsed}

  - name: a far learner is reported only when it falls behind
    interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum", instance="a", To="d", le="0.4096"}', values: "0+12x40"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum", instance="a", To="d", le="+Inf"}', values: "0+12x40"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum", instance="d", To="a", le="0.4096"}', values: "0+12x40"}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="kvorum", instance="d", To="a", le="+Inf"}', values: "0+12x40"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="d", name="d", role="learner"}', values: "1x40"}
      - {series: 'etcd_server_is_learner{job="kvorum", instance="d"}', values: "1x40"}
      - {series: 'etcd_server_id{job="kvorum", instance="d", server_id="d"}', values: "1x40"}
      - {series: 'kvorum_raft_peer_lag_entries{job="kvorum", instance="a", server_id="d"}', values: "10x20 9000x20"}
    alert_rule_test:
      - {eval_time: 20m, alertname: KvorumSlowNetwork}
      - {eval_time: 20m, alertname: KvorumMemberBehind}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="KvorumMemberBehind", alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{instance="d"}', value: 1}

  - name: learners that are up make no majority
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x8 0x11"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x8 stale"}
      - {series: 'up{job="kvorum", instance="d"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="d", server_id="d"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="e"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="e", server_id="e"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="d", name="d", role="learner"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="e", name="e", role="learner"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 7m, alertname: KvorumMajorityDown}
      - eval_time: 11m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: learners and removed members that are down cost no majority
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="d"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="d", server_id="d"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="e"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="e", server_id="e"}', values: "1x2 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="d", name="d", role="learner"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumMajorityDown}

  - name: a voter that is no target counts as up while there is a leader
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x8 0x11"}
    alert_rule_test:
      - {eval_time: 7m, alertname: KvorumMajorityDown}
      - eval_time: 11m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: three of five voters are targets, and one of them is down
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x2 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="d", name="d", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="e", name="e", role="voter"}', values: "1x20"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x8 0x11"}
    alert_rule_test:
      - {eval_time: 7m, alertname: KvorumMajorityDown}
      - eval_time: 11m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 2)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: Prometheus loses two voters while the third has a leader, and then the third
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x8 0x11"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x8 stale"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x2 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x8 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x8 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x8 stale"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x8 stale"}
    alert_rule_test:
      - eval_time: 7m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 9m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 20m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: a voter that is scraped twice counts once
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="alias"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="alias", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x17"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
    alert_rule_test:
      - eval_time: 7m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: the list of a member that is behind does not count
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="b", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="b", server_id="b", name="b", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="b", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="b", server_id="d", name="d", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="b", server_id="e", name="e", role="voter"}', values: "1x20"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum", instance="a"}', values: "90x20"}
      - {series: 'etcd_server_proposals_applied_total{job="kvorum", instance="b"}', values: "50x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumMajorityDown}

  - name: without a member list, a learner still does not count
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x17"}
      - {series: 'etcd_server_is_learner{job="kvorum", instance="b"}', values: "1x2 stale"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumMajorityDown}

  - name: a daily snapshot fails and later succeeds, one is overdue and is turned off, and one is only late
    interval: 1m
    input_series:
      - {series: 'kvorum_daily_snapshot_age_seconds{job="kvorum", instance="a"}', values: "86400x10 60x9"}
      - {series: 'kvorum_daily_snapshot_failed{job="kvorum", instance="a"}', values: "1x10 0x9"}
      - {series: 'kvorum_daily_snapshot_age_seconds{job="kvorum", instance="b"}', values: "172800x10 stale"}
      - {series: 'kvorum_daily_snapshot_failed{job="kvorum", instance="b"}', values: "0x10 stale"}
      - {series: 'kvorum_daily_snapshot_age_seconds{job="kvorum", instance="c"}', values: "90000+60x20"}
      - {series: 'kvorum_daily_snapshot_failed{job="kvorum", instance="c"}', values: "0x20"}
    alert_rule_test:
      - eval_time: 8m
        alertname: KvorumDailySnapshotMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: a}
            exp_annotations:
              summary: "a of cluster kvorum: the daily snapshot has failed or is overdue, and none has succeeded for 1d 0h 0m 0s"
              runbook_url: docs/monitoring.md#kvorumdailysnapshotmissing
          - exp_labels: {severity: warning, job: kvorum, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum: the daily snapshot has failed or is overdue, and none has succeeded for 2d 0h 0m 0s"
              runbook_url: docs/monitoring.md#kvorumdailysnapshotmissing
      - {eval_time: 12m, alertname: KvorumDailySnapshotMissing}

  - name: a certificate of a year is due with 20 days left, and one of a day is not with 12 hours
    interval: 1m
    input_series:
      - {series: 'kvorum_certificate_begins_seconds{job="kvorum", instance="a", file="year.pem"}', values: "-29808000x5"}
      - {series: 'kvorum_certificate_ends_seconds{job="kvorum", instance="a", file="year.pem"}', values: "1728000x5"}
      - {series: 'kvorum_certificate_begins_seconds{job="kvorum", instance="a", file="day.pem"}', values: "-43200x5"}
      - {series: 'kvorum_certificate_ends_seconds{job="kvorum", instance="a", file="day.pem"}', values: "43200x5"}
      - {series: 'kvorum_certificate_begins_seconds{job="kvorum", instance="a", file="later.pem"}', values: "-28080000x5"}
      - {series: 'kvorum_certificate_ends_seconds{job="kvorum", instance="a", file="later.pem"}', values: "3456000x5"}
    alert_rule_test:
      - eval_time: 0m
        alertname: KvorumCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: a, file: year.pem}
            exp_annotations:
              summary: "a of cluster kvorum: year.pem expires in 20d 0h 0m 0s"
              runbook_url: docs/monitoring.md#kvorumcertificateexpires

  - name: the targets of a declared cluster vanish and return, beside a healthy cluster
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "0x30"}
      - {series: 'up{job="kvorum", instance="a"}', values: "1x10 stale _x8 1x10"}
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum-other"}', values: "0x30"}
      - {series: 'up{job="kvorum-other", instance="a"}', values: "1x30"}
    alert_rule_test:
      - {eval_time: 13m, alertname: KvorumMajorityDown}
      - eval_time: 16m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 19m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - {eval_time: 20m, alertname: KvorumMajorityDown}

  - name: the only member restarts, and has no target for three minutes
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "0x20"}
      - {series: 'up{job="kvorum", instance="a"}', values: "1x10 stale _ _ 1x6"}
    alert_rule_test:
      - {eval_time: 12m, alertname: KvorumMajorityDown}
      - {eval_time: 13m, alertname: KvorumMajorityDown}
      - {eval_time: 14m, alertname: KvorumMajorityDown}

  - name: a declared cluster and its agent never get a target
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "600x20"}
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "600x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumMajorityDown}
      - eval_time: 11m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - {eval_time: 12m, alertname: KvorumBackupBehind}
      - eval_time: 13m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: a cluster and its agent are down just after their installation, and then their targets vanish
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "600x20"}
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "600x20"}
      - {series: 'up{job="kvorum", instance="a"}', values: "1x2 0 0 stale"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x4 stale"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "0x6 stale"}
    alert_rule_test:
      - eval_time: 4m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 5m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 6m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 6m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind
      - eval_time: 8m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: a release is uninstalled, its rule follows three minutes later, and it is installed again without getting a pod
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "0x13 stale _x15 2400x20"}
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "0x13 stale _x15 2400x20"}
      - {series: 'up{job="kvorum", instance="a"}', values: "1x9 0 stale"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "1x10 stale"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "0+60x10 stale"}
    alert_rule_test:
      - {eval_time: 12m, alertname: KvorumMajorityDown}
      - {eval_time: 13m, alertname: KvorumMajorityDown}
      - {eval_time: 14m, alertname: KvorumMajorityDown}
      - {eval_time: 20m, alertname: KvorumMajorityDown}
      - {eval_time: 20m, alertname: KvorumBackupBehind}
      - {eval_time: 39m, alertname: KvorumMajorityDown}
      - {eval_time: 39m, alertname: KvorumBackupBehind}
      - eval_time: 41m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown
      - eval_time: 43m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: the voters' targets vanish, and a learner that is down remains
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x10"}
      - {series: 'etcd_server_is_learner{job="kvorum", instance="b"}', values: "1x2 stale"}
    alert_rule_test:
      - eval_time: 8m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 0)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: the targets of two voters vanish, and the third loses its leader
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x10"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x2 0x7"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x10"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x10"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x10"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 stale"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x2 stale"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x2 stale"}
    alert_rule_test:
      - eval_time: 4m
        alertname: KvorumMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: no majority is up (voters up: 1)"
              runbook_url: docs/monitoring.md#kvorummajoritydown

  - name: a pod gains and loses its address while it is down, and is then removed from the cluster
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x20"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x20"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x15 stale"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x20"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x20"}
      - {series: 'up{job="kvorum", instance="b", member="b"}', values: "1x2 stale _ 0 0 stale _ _ 0 stale"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b", member="b"}', values: "1x2 stale"}
    alert_rule_test:
      - {eval_time: 7m, alertname: KvorumMemberDown}
      - eval_time: 8m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: b, member: b}
            exp_annotations:
              summary: "b of cluster kvorum is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
      - eval_time: 10m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: b, member: b}
            exp_annotations:
              summary: "b of cluster kvorum is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
      - eval_time: 15m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: b, member: b}
            exp_annotations:
              summary: "b of cluster kvorum is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
      - {eval_time: 15m, alertname: KvorumMajorityDown}
      - {eval_time: 16m, alertname: KvorumMemberDown}

  - name: one member is down (b), and the target of another vanishes (c)
    interval: 1m
    input_series:
      - {series: 'up{job="kvorum", instance="a"}', values: "1x10"}
      - {series: 'etcd_server_id{job="kvorum", instance="a", server_id="a"}', values: "1x10"}
      - {series: 'etcd_server_has_leader{job="kvorum", instance="a"}', values: "1x10"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="a", name="a", role="voter"}', values: "1x10"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="b", name="b", role="voter"}', values: "1x10"}
      - {series: 'kvorum_cluster_member{job="kvorum", instance="a", server_id="c", name="c", role="voter"}', values: "1x10"}
      - {series: 'up{job="kvorum", instance="b"}', values: "1x2 0x7"}
      - {series: 'etcd_server_id{job="kvorum", instance="b", server_id="b"}', values: "1x2 stale"}
      - {series: 'up{job="kvorum", instance="c"}', values: "1x2 stale"}
      - {series: 'etcd_server_id{job="kvorum", instance="c", server_id="c"}', values: "1x2 stale"}
    alert_rule_test:
      - eval_time: 9m
        alertname: KvorumMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvorum, instance: b}
            exp_annotations:
              summary: "b of cluster kvorum is down"
              runbook_url: docs/monitoring.md#kvorummemberdown
          - exp_labels: {severity: warning, job: kvorum, server_id: c, name: c}
            exp_annotations:
              summary: "c of cluster kvorum is down or is not a target of Prometheus"
              runbook_url: docs/monitoring.md#kvorummemberdown

  - name: a backup agent keeps crashing, and reports no point when it is scraped
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "0x20"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "1x5 0 1 0 stale 0 1 0 0 1 0"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "0+60x5 stale 0 stale _ _ 0 stale _ 0 stale"}
    alert_rule_test:
      - eval_time: 10m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind
      - eval_time: 15m
        alertname: KvorumBackupBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: the backup has no restorable point from the last 5 minutes"
              runbook_url: docs/monitoring.md#kvorumbackupbehind

  - name: the targets have more labels than their declarations
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="kvorum"}', values: "0x10"}
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "0x10"}
      - {series: 'up{job="kvorum", instance="a", site="x"}', values: "1x10"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum", instance="a", site="x"}', values: "1x10"}
      - {series: 'kvorum_backup_restorable_timestamp_seconds{job="continuous-backup", cluster_job="kvorum", instance="a", site="x"}', values: "0+60x10"}
    alert_rule_test:
      - {eval_time: 10m, alertname: KvorumMajorityDown}
      - {eval_time: 10m, alertname: KvorumBackupBehind}

  - name: an agent with a conflict and a failing task misses a scrape, vanishes, and is retired
    interval: 1m
    input_series:
      - {series: 'job:kvorum_expected:since_seconds{job="continuous-backup", cluster_job="kvorum"}', values: "0x30 stale"}
      - {series: 'up{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "1x9 0 1x9 stale"}
      - {series: 'kvorum_backup_conflicting_histories{job="continuous-backup", cluster_job="kvorum", instance="a"}', values: "2x9 stale 2x9 stale"}
      - {series: 'kvorum_backup_failing{job="continuous-backup", cluster_job="kvorum", instance="a", task="snapshot"}', values: "1x9 stale 1x9 stale"}
    alert_rule_test:
      - eval_time: 16m
        alertname: KvorumBackupFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum, instance: a, task: snapshot}
            exp_annotations:
              summary: "Cluster kvorum: the backup agent a keeps failing at its task snapshot"
              runbook_url: docs/monitoring.md#kvorumbackupfailing
      - {eval_time: 30m, alertname: KvorumBackupFailing}
      - eval_time: 10m
        alertname: KvorumBackupConflict
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: another cluster has written to its archive, so a restore needs a choice"
              runbook_url: docs/monitoring.md#kvorumbackupconflict
      - eval_time: 30m
        alertname: KvorumBackupConflict
        exp_alerts:
          - exp_labels: {severity: warning, job: continuous-backup, cluster_job: kvorum}
            exp_annotations:
              summary: "Cluster kvorum: another cluster has written to its archive, so a restore needs a choice"
              runbook_url: docs/monitoring.md#kvorumbackupconflict
      - {eval_time: 31m, alertname: KvorumBackupConflict}
