# Alerts for a cluster with the job name "kvdb"; see docs/operating/monitoring.md.
#
#   rule_files: [prometheus-alerts.yml]
groups:
  - name: kvdb
    rules:
      - alert: KvdbMemberDown
        expr: up{job="kvdb"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "One member less is borne by three, two by five. Start it; is its machine up?"

      # Uses up, because members that are down export no metrics.
      - alert: KvdbMajorityDown
        expr: >-
          sum by (job) (up{job="kvdb"})
          <= count by (job) (up{job="kvdb"}) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "most members do not answer: nothing is written or read"
          description: "Start them, or mend the network. Nothing that was acknowledged is lost."

      - alert: KvdbNoLeader
        expr: max by (job) (kvdb_server_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no member knows a leader: nothing is written or read"
          description: "Fewer than half of the members reach each other. See kvdb_network_peer_connected of all."

      - alert: KvdbMemberHasNoLeader
        expr: kvdb_server_has_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: "It is cut off from the others; its clients are served by other members."

      - alert: KvdbLeaderChanges
        expr: increase(kvdb_server_leader_changes_seen_total[1h]) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen {{ $value | humanize }} other leaders in an hour"
          description: "Look at syncs of the log, processor time and the network; a longer --election-ticks bears more."

      - alert: KvdbAlarm
        expr: kvdb_server_alarms > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} raises alarms"
          description: "GET /_/status of it tells them, and what to do."

      - alert: KvdbNotReady
        expr: kvdb_server_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready for clients"
          description: "The metric kvdb_server_condition and GET /_/ready name its conditions."

      - alert: KvdbProposalsFail
        expr: sum by (job, instance) (rate(kvdb_server_proposals_failed_total[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses or loses writes"
          description: "No leader, a full disk, or more load than the cluster bears."

      - alert: KvdbNoSpace
        expr: increase(kvdb_server_proposals_failed_total{reason="no-space"}[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full"
          description: "Free space: it goes on by itself within a second. Reads are served."

      - alert: KvdbSpaceRunsOut
        expr: kvdb_disk_free_bytes < 1e9 or kvdb_disk_free_bytes / kvdb_disk_size_bytes < 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little space left on its disk"
          description: "Free some, or give it a larger disk, before it refuses writes."

      # 0.1 s is the heartbeat interval: adjust it if --tick is not 100 ms.
      - alert: KvdbSlowSync
        expr: >-
          histogram_quantile(0.99,
          rate(kvdb_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one in a hundred syncs of {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
          description: "Every write waits for a sync. A faster disk, or one that is not shared."

      - alert: KvdbMemberLags
        expr: kvdb_raft_peer_lag > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "member {{ $labels.peer }} is {{ $value | humanize }} entries behind"
          description: "It is down, cut off, or too slow; from --snapshot-count on it is sent a snapshot."

      - alert: KvdbAppliesLate
        expr: kvdb_raft_commit_index - kvdb_raft_applied_index > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize }} committed entries yet to apply"
          description: "It does not keep up: its processor or its disk is too slow for this load."

      - alert: KvdbSnapshotsFail
        expr: increase(kvdb_snapshots_failed_total[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "snapshots of {{ $labels.instance }} do not arrive"
          description: "A member stays behind. The logs of both say why; a full disk there, or a connection that is lost again and again."

      - alert: KvdbPeerDisconnected
        expr: kvdb_network_peer_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to member {{ $labels.peer }}"
          description: "Is it running, and is its peer port open to this one? The log says why."

      - alert: KvdbErrors
        expr: >-
          sum by (job, instance) (rate(kvdb_http_requests_total{route="key",status=~"5.."}[5m]))
          / sum by (job, instance) (rate(kvdb_http_requests_total{route="key"}[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanizePercentage }} of requests with an error"
          description: "503: no leader, or too much at once. 504: the outcome is not known. 507: a disk is full."

      - alert: KvdbOpenFiles
        expr: process_open_fds{job="kvdb"} / process_max_fds{job="kvdb"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has nearly as many files open as it may"
          description: "Raise LimitNOFILE, or have clients keep their connections."

      - alert: KvdbCertificateExpires
        expr: kvdb_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace it, or the CA that is named with it: members load the files again by themselves."

      - alert: KvdbReleasesDiffer
        expr: count by (job) (count by (job, version) (kvdb_build_info)) > 1
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "members are of different releases"
          description: "Finish the upgrade."
