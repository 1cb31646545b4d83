# Alert rules for Prometheus; docs/operate/monitoring.md explains each of them. They expect one job for each cluster, whose name begins with kvnode:
#
#   scrape_configs:
#     - job_name: kvnode
#       static_configs: [{targets: ["10.0.0.1:7317", "10.0.0.2:7317", "10.0.0.3:7317"]}]
#       scheme: https
#       tls_config: {ca_file: ca.crt, cert_file: client-prometheus.crt, key_file: client-prometheus.key}
#
# That certificate needs no user and no role: kvnode certs client prometheus
#
# If you run kvarchive with KVARCHIVE_LISTEN_METRICS, make the archivers of one cluster and target a job, whose name begins with kvarchive:
#
#     - job_name: kvarchive
#       static_configs: [{targets: ["10.0.0.1:7417", "10.0.0.2:7417"]}]
groups:
  - name: kvnode
    rules:
      # Service discovery may drop all targets of a job, which then counts as down for six hours.
      - alert: KvnodeClusterDown
        expr: |
          group by (job) (last_over_time(up{job=~"kvnode.*"}[6h])) unless max by (job) (up) == 1
          or absent_over_time(up{job=~"kvnode.*"}[6h])
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          description: The cluster is down, or Prometheus cannot find or reach it. `kvcli status` shows which.

      - alert: KvnodeNoLeader
        expr: max by (job) (kvnode_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} takes no writes: no node has a leader"
          description: A majority of the members must run and reach each other. `kvcli status` shows which are missing.

      - alert: KvnodeWritesLost
        expr: kvnode_finding{summary="it has writes that the cluster has lost, and serves nothing"} == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has writes that {{ $labels.job }} has lost"
          description: Keep its data directory, which may be the last copy of those writes. `kvcli doctor` says how to rescue them.

      - alert: KvnodeWritesRefused
        expr: sum by (job, instance, outcome) (rate(kvnode_requests_total{kind="write", outcome=~"memory_full|disk_full|log_full"}[5m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: {{ $labels.outcome }}"
          description: Delete keys, free the disk, or raise --max-data-bytes on all members. With log_full, find out why a majority is slow.

      - alert: KvnodeDisksNearlyFull
        expr: count by (job) (kvnode_finding{summary="its disk is nearly full"} or kvnode_disk_full == 1) >= count by (job) (kvnode_disk_full) / 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disks of {{ $value }} nodes of {{ $labels.job }} are full, or nearly"
          description: Writes end when no majority has room. Free or enlarge the disks.

      - alert: KvnodeUnhealthy
        expr: kvnode_finding{severity!="warning"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.summary }}"
          description: The node refuses requests, would not start again, or could not replace another one. `kvcli doctor` says what to do.

      - alert: KvnodeDown
        expr: up{job=~"kvnode.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: The cluster works while a majority does. Start the node again, or replace the machine if it is lost.

      - alert: KvnodeRestarts
        expr: resets(kvnode_uptime_seconds[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was started {{ $value }} times in an hour"
          description: The last lines of its log before each start say why it ended.

      - alert: KvnodePeerUnreachable
        expr: kvnode_peer_connected == 0 and on (job, instance) up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach {{ $labels.peer }}"
          description: That node is down, the network between the two is broken, or one refuses the other. Their logs say which.

      - alert: KvnodeBehind
        expr: kvnode_state_age_seconds > 30
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} s behind"
          description: It cannot replace another node now. Its disk may be full or slow, or it waits for a snapshot.

      - alert: KvnodeDiskFull
        expr: kvnode_disk_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is full
          description: Writes end when the disks of a majority are full. The node resumes automatically when there is room.

      - alert: KvnodeDiskNearlyFull
        expr: kvnode_finding{summary="its disk is nearly full"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: The next snapshots may not fit. Free or enlarge the disk.

      - alert: KvnodeDiskFillsUp
        expr: predict_linear(kvnode_disk_free_bytes[1h], 6 * 3600) < 0 and deriv(kvnode_disk_free_bytes[15m]) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At this rate the disk of {{ $labels.instance }} is full within six hours"
          description: Find what grows there, or enlarge the disk.

      # A repair during a start is counted before the first scrape.
      - alert: KvnodeRepaired
        expr: increase(kvnode_repairs_total[1h]) > 0 or (kvnode_repairs_total > 0 and kvnode_uptime_seconds < 3600)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged files in the last hour"
          description: Its log names them. Check the disk, and replace it if that happens again.

      - alert: KvnodeSettingsDiffer
        expr: count by (job, summary, next) (count by (job, summary, next, value) (kvnode_shared_setting)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.summary }}"
          description: "{{ $labels.next }}"

      - alert: KvnodeMemoryNearlyFull
        expr: kvnode_data_bytes / kvnode_max_data_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of the memory for keys and values"
          description: Above the limit writes are refused. Delete keys, or raise --max-data-bytes on all members.

      - alert: KvnodeHistoryShort
        expr: max by (job) (kvnode_finding{summary="the history of the busiest keys is shorter than its age"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The history of the busiest keys of {{ $labels.job }} is shorter than its age"
          description: Their watches and paged lists may have to start again. `kvcli doctor` says what limits the history.

      - alert: KvnodeClockDiffers
        expr: kvnode_finding{summary="its clock differs from those of other members"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of other members"
          description: Unless a majority agrees on the time, reads and reverts by time are refused. Check the time synchronisation.

      - alert: KvnodeConnectionsNearlyFull
        expr: sum without (kind) (kvnode_connections{kind!="peer"}) / kvnode_max_clients > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of the clients that it can have"
          description: Find the program that opens so many connections, or spread the clients over more nodes.

      - alert: KvnodeSlowDisk
        expr: histogram_quantile(0.99, rate(kvnode_sync_seconds_bucket[10m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One in a hundred syncs of {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more"
          description: Every write waits for a sync on a majority of the nodes. Give the node a disk of its own.

      - alert: KvnodeCertificateExpires
        expr: kvnode_certificate_expiry_timestamp_seconds - time() < 30 * 24 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Others will soon refuse the certificate of {{ $labels.instance }}, or refuse it now
          description: "`kvnode certs renew` renews it. The node uses the new file as soon as you install it."

      - alert: KvnodeManyElections
        expr: increase(kvnode_leader_changes_total[1h]) > 6
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has got {{ $value }} new leaders in an hour"
          description: Each change delays writes. Machines that stall and links that break cause them; see kvcli doctor.

      - alert: KvarchiveTooOld
        expr: |
          time() - max by (job) (kvarchive_restorable_timestamp_seconds) > 300
          or group by (job) (last_over_time(up{job=~"kvarchive.*"}[6h])) unless max by (job) (up) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The archive of {{ $labels.job }} is too old, or no archiver answers"
          description: Recent writes would be lost with the cluster. `journalctl -u kvarchive` says why.

      # A gap that an archiver finds at its start is counted before the first scrape. The last line
      # finds an archiver that has run all the time without a gap, and so has saved those entries.
      - alert: KvarchiveGap
        expr: |
          count by (job) (increase(kvarchive_gaps_total[1h]) > 0 or (kvarchive_gaps_total > 0 unless kvarchive_gaps_total offset 1h))
          unless on (job)
          (min_over_time(up{job=~"kvarchive.*"}[1h]) == 1 and kvarchive_gaps_total == kvarchive_gaps_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "An archiver of {{ $labels.job }} has missed entries in the last hour"
          description: "`kvarchive status` shows which moments cannot be restored. A second archiver on another machine prevents most gaps."

      - alert: KvarchiveLoss
        expr: increase(kvarchive_losses_total[1h]) > 0 or (kvarchive_losses_total > 0 unless kvarchive_losses_total offset 1h)
        labels: {severity: warning}
        annotations:
          summary: "The archive of {{ $labels.job }} has lost an object in the last hour"
          description: Find what deletes objects or changes their storage class. `kvarchive status` shows which moments are lost.

      - alert: KvarchiveFails
        expr: max by (job, instance) (kvarchive_failing > 0 or up{job=~"kvarchive.*"} == 0 or time() - kvarchive_restorable_timestamp_seconds > 300)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The archiver {{ $labels.instance }} of {{ $labels.job }} is down, or keeps failing"
          description: "`journalctl -u kvarchive` says why."

      - alert: KvarchiveNotVerified
        expr: (kvarchive_verify_exit_code != 0 != 7) or time() - kvarchive_verify_timestamp_seconds > 2 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The last check of an archive on {{ $labels.instance }} has failed, or is two days old"
          description: "`journalctl -u kvarchive-verify` says why."
