# promtool test rules tests/alerts.yml: alerts come when they should, and not before.
rule_files:
  - ../examples/prometheus-alerts.yml

evaluation_interval: 1m

tests:
  - name: all is well
    interval: 1m
    input_series:
      - {series: 'up{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="b"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="c"}', values: "1x60"}
      - {series: 'kvdb_server_has_leader{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'kvdb_server_alarms{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'kvdb_server_leader_changes_seen_total{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'kvdb_server_proposals_failed_total{job="kvdb", instance="a", reason="no-space"}', values: "0x60"}
      - {series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="204"}', values: "0+1000x60"}
      - {series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="503"}', values: "0+1x60"}
      - {series: 'kvdb_disk_wal_fsync_duration_seconds_bucket{job="kvdb", instance="a", le="0.0128"}', values: "0+100x60"}
      - {series: 'kvdb_disk_wal_fsync_duration_seconds_bucket{job="kvdb", instance="a", le="+Inf"}', values: "0+100x60"}
      - {series: 'kvdb_raft_peer_lag{job="kvdb", instance="a", peer="2"}', values: "100x60"}
      - {series: 'kvdb_raft_commit_index{job="kvdb", instance="a"}', values: "100+100x60"}
      - {series: 'kvdb_raft_applied_index{job="kvdb", instance="a"}', values: "0+100x60"}
      - {series: 'kvdb_snapshots_failed_total{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'kvdb_network_peer_connected{job="kvdb", instance="a", peer="2"}', values: "1x60"}
      - {series: 'process_open_fds{job="kvdb", instance="a"}', values: "100x60"}
      - {series: 'process_max_fds{job="kvdb", instance="a"}', values: "1000x60"}
      - {series: 'kvdb_build_info{job="kvdb", instance="a", version="1.0"}', values: "1x60"}
      - {series: 'kvdb_build_info{job="kvdb", instance="b", version="1.0"}', values: "1x60"}
      - {series: 'kvdb_backup_age_seconds{job="kvdb", instance="a"}', values: "3x60"}
      - {series: 'kvdb_backup_age_seconds{job="kvdb", instance="cut-off"}', values: "0+60x60"}
      - {series: 'kvdb_backup_failing{job="kvdb", instance="a"}', values: "0x40 1x3 0x15"}
    alert_rule_test:
      - {eval_time: 45m, alertname: KvdbBackupOld, exp_alerts: []}
      - {eval_time: 43m, alertname: KvdbBackupFails, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbMemberDown, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbMajorityDown, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbNoLeader, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbMemberHasNoLeader, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbAlarm, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbLeaderChanges, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbErrors, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbProposalsFail, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbNoSpace, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbSlowSync, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbMemberLags, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbAppliesLate, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbSnapshotsFail, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbPeerDisconnected, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbOpenFiles, exp_alerts: []}
      - {eval_time: 45m, alertname: KvdbReleasesDiffer, exp_alerts: []}

  - name: one of three is down
    interval: 1m
    input_series:
      - {series: 'up{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="b"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="c"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 5m
        alertname: KvdbMemberDown
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: c}
            exp_annotations:
              summary: "c does not respond"
              description: "Check the member's machine and start the member. A cluster of three tolerates one failed member, and a cluster of five tolerates two."
      - {eval_time: 5m, alertname: KvdbMajorityDown, exp_alerts: []}

  - name: the replicas are down, and the only voter runs
    interval: 1m
    input_series:
      - {series: 'up{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="b"}', values: "0x60"}
      - {series: 'up{job="kvdb", instance="c"}', values: "0x60"}
      - {series: 'kvdb_server_is_learner{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'kvdb_raft_voters{job="kvdb", instance="a"}', values: "1x60"}
    alert_rule_test:
      - {eval_time: 5m, alertname: KvdbMajorityDown, exp_alerts: []}

  - name: the only voter is down, and the replicas run
    interval: 1m
    input_series:
      - {series: 'up{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'up{job="kvdb", instance="b"}', values: "1x60"}
      - {series: 'up{job="kvdb", instance="c"}', values: "1x60"}
      - {series: 'kvdb_server_is_learner{job="kvdb", instance="b"}', values: "1x60"}
      - {series: 'kvdb_server_is_learner{job="kvdb", instance="c"}', values: "1x60"}
      - {series: 'kvdb_raft_voters{job="kvdb", instance="b"}', values: "1x60"}
    alert_rule_test:
      - eval_time: 5m
        alertname: KvdbMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb}
            exp_annotations:
              summary: "a majority of the members does not respond, so writes and linearizable reads fail"
              description: "Start the missing members or repair the network. No acknowledged write is lost."

  - name: all are down, and say nothing
    interval: 1m
    input_series:
      - {series: 'up{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'up{job="kvdb", instance="b"}', values: "0x60"}
    alert_rule_test:
      - eval_time: 5m
        alertname: KvdbMajorityDown
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb}
            exp_annotations:
              summary: "a majority of the members does not respond, so writes and linearizable reads fail"
              description: "Start the missing members or repair the network. No acknowledged write is lost."

  - name: slow, full, failing and behind
    interval: 1m
    input_series:
      - {series: 'kvdb_disk_wal_fsync_duration_seconds_bucket{job="kvdb", instance="a", le="0.1024"}', values: "0+90x60"}
      - {series: 'kvdb_disk_wal_fsync_duration_seconds_bucket{job="kvdb", instance="a", le="0.2048"}', values: "0+100x60"}
      - {series: 'kvdb_disk_wal_fsync_duration_seconds_bucket{job="kvdb", instance="a", le="+Inf"}', values: "0+100x60"}
      - {series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="204"}', values: "0+100x60"}
      - {series: 'kvdb_http_requests_total{job="kvdb", instance="a", route="key", status="507"}', values: "0+100x60"}
      - {series: 'kvdb_server_has_leader{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'kvdb_server_proposals_failed_total{job="kvdb", instance="a", reason="no-space"}', values: "0+100x60"}
      - {series: 'kvdb_raft_commit_index{job="kvdb", instance="a"}', values: "6000x60"}
      - {series: 'kvdb_raft_applied_index{job="kvdb", instance="a"}', values: "0x60"}
      - {series: 'kvdb_snapshots_failed_total{job="kvdb", instance="a"}', values: "0+1x60"}
    alert_rule_test:
      - eval_time: 20m
        alertname: KvdbSlowSync
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "one in a hundred syncs of a takes 194.6ms"
              description: "Every write waits for a sync. Use a faster disk, or one that is not shared with other programs."
      - eval_time: 20m
        alertname: KvdbErrors
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "a fails 50% of requests with an error"
              description: "503 means no leader or too much load, 504 means that the outcome of a write is unknown, and 507 means a full disk."
      - eval_time: 20m
        alertname: KvdbNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb}
            exp_annotations:
              summary: "no member knows a leader, so writes and linearizable reads fail"
              description: "No majority of the members can reach each other. Check kvdb_network_peer_connected on every member."
      - eval_time: 20m
        alertname: KvdbNoSpace
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb, instance: a, reason: no-space}
            exp_annotations:
              summary: "a refuses writes: its disk is full"
              description: "Free some disk space, and the member accepts writes again without a restart. Reads still work."
      - eval_time: 20m
        alertname: KvdbAppliesLate
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "a has 6k committed entries yet to apply"
              description: "The member's CPU or disk is too slow for this load."
      - eval_time: 40m
        alertname: KvdbSnapshotsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "snapshots of a do not arrive"
              description: "A follower cannot catch up. The logs of the leader and the follower give the reason, such as a full disk on the follower or an unstable connection."

  - name: one is cut off, and its leader knows
    interval: 1m
    input_series:
      - {series: 'kvdb_server_has_leader{job="kvdb", instance="a"}', values: "1x60"}
      - {series: 'kvdb_server_has_leader{job="kvdb", instance="c"}', values: "1x9 0x50"}
      - {series: 'kvdb_server_alarms{job="kvdb", instance="c"}', values: "0x9 1x50"}
      - {series: 'kvdb_network_peer_connected{job="kvdb", instance="a", peer="3"}', values: "1x9 0x50"}
      - {series: 'kvdb_raft_peer_lag{job="kvdb", instance="a", peer="3"}', values: "0x9 6000x50"}
      - {series: 'kvdb_server_proposals_failed_total{job="kvdb", instance="c", reason="not-taken"}', values: "0+60x60"}
    alert_rule_test:
      - {eval_time: 12m, alertname: KvdbPeerDisconnected, exp_alerts: []}
      - {eval_time: 12m, alertname: KvdbMemberLags, exp_alerts: []}
      - {eval_time: 20m, alertname: KvdbNoLeader, exp_alerts: []}
      - eval_time: 20m
        alertname: KvdbMemberHasNoLeader
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: c}
            exp_annotations:
              summary: "c knows no leader"
              description: "This member is cut off from the majority, so its clients must use other members."
      - eval_time: 10m
        alertname: KvdbAlarm
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb, instance: c}
            exp_annotations:
              summary: "c raises alarms"
              description: "GET /_/status on this member lists the alarms and their remedies."
      - eval_time: 20m
        alertname: KvdbPeerDisconnected
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, peer: "3"}
            exp_annotations:
              summary: "a has no connection to member 3"
              description: "Check that the other member is running and that its peer port is reachable. The log gives the reason."
      - eval_time: 20m
        alertname: KvdbMemberLags
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, peer: "3"}
            exp_annotations:
              summary: "member 3 is 6k entries behind"
              description: "The member is down, cut off or too slow. Once the leader has compacted the missing entries, the member needs a snapshot."
      - eval_time: 20m
        alertname: KvdbProposalsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: c}
            exp_annotations:
              summary: "c refuses or loses writes"
              description: "The cluster has no leader, a disk is full, or the load is too high."

  - name: leaders change, files run out, an upgrade was left half done
    interval: 1m
    input_series:
      - {series: 'kvdb_server_leader_changes_seen_total{job="kvdb", instance="a"}', values: "0+1x500"}
      - {series: 'process_open_fds{job="kvdb", instance="a"}', values: "900x500"}
      - {series: 'process_max_fds{job="kvdb", instance="a"}', values: "1000x500"}
      - {series: 'kvdb_tls_certificate_expiry_timestamp_seconds{job="kvdb", instance="a", port="client"}', values: "5000000x500"}
      - {series: 'kvdb_tls_certificate_expiry_timestamp_seconds{job="kvdb", instance="a", port="peer"}', values: "6000000x500"}
      - {series: 'kvdb_build_info{job="kvdb", instance="a", version="1.0"}', values: "1x500"}
      - {series: 'kvdb_build_info{job="kvdb", instance="b", version="1.1"}', values: "1x500"}
    alert_rule_test:
      - eval_time: 2h
        alertname: KvdbLeaderChanges
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "a has seen 60 leader changes in an hour"
              description: "Check the duration of log syncs, the CPU load and the network. A higher --election-ticks tolerates longer delays."
      - eval_time: 2h
        alertname: KvdbOpenFiles
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "a has nearly as many files open as it may"
              description: "Raise LimitNOFILE, or have clients reuse their connections."
      - eval_time: 2h
        alertname: KvdbCertificateExpires
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, port: client}
            exp_annotations:
              summary: "a certificate of a expires in 57d 18h 53m 20s"
              description: "Replace the expiring certificate, which may be the member's own or that of a CA. Members reload the files without a restart."
      - {eval_time: 5h, alertname: KvdbReleasesDiffer, exp_alerts: []}
      - eval_time: 7h
        alertname: KvdbReleasesDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb}
            exp_annotations:
              summary: "members run different releases"
              description: "Finish the upgrade."

  - name: the storage of the backup is away for half an hour
    interval: 1m
    input_series:
      - {series: 'kvdb_backup_age_seconds{job="kvdb", instance="a"}', values: "3x59 0+60x30 3x120"}
      - {series: 'kvdb_backup_failing{job="kvdb", instance="a"}', values: "0x59 1x30 0x120"}
      - {series: 'kvdb_backup_gaps{job="kvdb", instance="a"}', values: "0x90 1x120"}
    alert_rule_test:
      - {eval_time: 68m, alertname: KvdbBackupOld, exp_alerts: []}
      - eval_time: 80m
        alertname: KvdbBackupOld
        exp_alerts:
          - exp_labels: {severity: critical, job: kvdb}
            exp_annotations:
              summary: "the continuous backup is 20m 0s old"
              description: "Newer writes cannot be restored. kvdbctl status gives the reason, such as unreachable storage or a leader without --backup-url."
      - eval_time: 80m
        alertname: KvdbBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb}
            exp_annotations:
              summary: "the continuous backup fails"
              description: "Uploads or the removal of old backups fail. kvdbctl status gives the reason."
      - {eval_time: 80m, alertname: KvdbBackupGap, exp_alerts: []}
      - eval_time: 100m
        alertname: KvdbBackupGap
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb}
            exp_annotations:
              summary: "the continuous backup has a new gap"
              description: "The storage was away for longer than the log could keep the changes. kvdbctl snapshot list shows the periods that can be restored."
      - {eval_time: 3h, alertname: KvdbBackupGap, exp_alerts: []}

  - name: a pool fills up, and then refuses requests
    interval: 1m
    input_series:
      - {series: 'kvdb_pool_used{job="kvdb", instance="a", pool="watches"}', values: "79x20 80x40"}
      - {series: 'kvdb_pool_limit{job="kvdb", instance="a", pool="watches"}', values: "100x61"}
      - {series: 'kvdb_limits_hit_total{job="kvdb", instance="a", limit="watches"}', values: "0x30 1x30"}
    alert_rule_test:
      - {eval_time: 24m, alertname: KvdbPoolNearlyFull, exp_alerts: []}
      - {eval_time: 24m, alertname: KvdbRequestsRefused, exp_alerts: []}
      - eval_time: 27m
        alertname: KvdbPoolNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, pool: watches}
            exp_annotations:
              summary: "the pool watches of a is 80% full"
              description: "kvdbctl status says what to do. kvdbctl top shows the clients that hold the most watches, and kvdbctl lease list the leases without keys."
      - eval_time: 32m
        alertname: KvdbRequestsRefused
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, limit: watches}
            exp_annotations:
              summary: "a refuses requests or closes connections at the limit watches"
              description: "The manual's page on limits describes this limit, and what clients get beyond it. kvdbctl top shows the busiest clients."
      - {eval_time: 50m, alertname: KvdbRequestsRefused, exp_alerts: []}

  - name: the store outgrows the free space
    interval: 1m
    input_series:
      - {series: 'kvdb_disk_free_bytes{job="kvdb", instance="a"}', values: "6000000000x20 4000000000x60"}
      - {series: 'kvdb_store_size_bytes{job="kvdb", instance="a"}', values: "5000000000x81"}
      # This member has filled its free space with the snapshot that it is receiving.
      - {series: 'kvdb_disk_free_bytes{job="kvdb", instance="b"}', values: "4000000000x81"}
      - {series: 'kvdb_store_size_bytes{job="kvdb", instance="b"}', values: "5000000000x81"}
      - {series: 'kvdb_snapshots_receiving{job="kvdb", instance="b"}', values: "1x81"}
    alert_rule_test:
      - {eval_time: 40m, alertname: KvdbNoRoomForSnapshot, exp_alerts: []}
      - eval_time: 60m
        alertname: KvdbNoRoomForSnapshot
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a}
            exp_annotations:
              summary: "a could not catch up after an absence"
              description: "A member that has missed many writes builds a second store beside its own, and its disk has too little free space for that. Enlarge the disk."

  - name: a warning lasts, and is repaired
    interval: 1m
    input_series:
      - {series: 'kvdb_server_warning{job="kvdb", instance="a", name="nightly-backup"}', values: "0x10 1x20 0x10"}
      - {series: 'kvdb_server_warning{job="kvdb", instance="a", name="broken-link"}', values: "0x17 1x3 0x20"}
      - {series: 'kvdb_server_warning{job="kvdb", instance="a", name="no-encryption"}', values: "1x42"}
      - {series: 'kvdb_server_warning{job="kvdb", instance="a", name="clock-skew"}', values: "1x42"}
    alert_rule_test:
      - {eval_time: 14m, alertname: KvdbWarning, exp_alerts: []}
      - eval_time: 20m
        alertname: KvdbWarning
        exp_alerts:
          - exp_labels: {severity: warning, job: kvdb, instance: a, name: nightly-backup}
            exp_annotations:
              summary: "a has the warning nightly-backup"
              description: "kvdbctl status shows the warning's text, which says what to do."
      - {eval_time: 33m, alertname: KvdbWarning, exp_alerts: []}
