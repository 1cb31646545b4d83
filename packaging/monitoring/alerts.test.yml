# promtool test rules alerts.test.yml. Each check lists all alerts that fire.
rule_files: [alerts.yml]
tests:
  - name: a total outage
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x4 0x15 1x5}
      - {series: 'up{job="kvnode", instance="n2"}', values: 1x4 0x15 1x5}
      - {series: 'up{job="kvnode", instance="n3"}', values: 1x4 0x15 1x5}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n1"}', values: 1x4 stale}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n2"}', values: 1x4 stale}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n3"}', values: 1x4 stale}
    promql_expr_test:
      - expr: &firing count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KvnodeClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="KvnodeDown", severity="warning"}', value: 3}
      - expr: *firing
        eval_time: 22m
        exp_samples: []

  - name: a node has writes that the others have lost
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x10}
      - {series: 'kvnode_finding{job="kvnode", instance="n1", severity="unfit", summary="it has writes that the cluster has lost, and serves nothing"}', values: _x4 1x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="KvnodeWritesLost", severity="critical"}', value: 1}
          - {labels: '{alertname="KvnodeUnhealthy", severity="warning"}', value: 1}

  - name: all targets have gone
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x4 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KvnodeClusterDown", severity="critical"}', value: 1}

  - name: one node is lost, and then the majority
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x20}
      - {series: 'up{job="kvnode", instance="n2"}', values: 1x9 0x10}
      - {series: 'up{job="kvnode", instance="n3"}', values: 0x20}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n1"}', values: 1x9 0x10}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n2"}', values: 1x9 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="KvnodeDown", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="KvnodeDown", severity="warning"}', value: 2}
          - {labels: '{alertname="KvnodeNoLeader", severity="critical"}', value: 1}

  - name: refused writes
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x200}
      - {series: 'kvnode_requests_total{job="kvnode", instance="n1", kind="write", outcome="disk_full"}', values: 0x4 9+9x5 54x20}
      - {series: 'kvnode_requests_total{job="kvnode", instance="n1", kind="write", outcome="done"}', values: 0+9x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="KvnodeWritesRefused", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 20m
        exp_samples: []

  - name: one disk fills up, and another gets one large file
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x200}
      - {series: 'kvnode_disk_free_bytes{job="kvnode", instance="n1"}', values: 9000000000-40000000x120}
      - {series: 'kvnode_disk_free_bytes{job="kvnode", instance="n2"}', values: 9000000000x10 4000000000x110}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskFillsUp", severity="warning"}', value: 1}

  - name: one disk is full, and then a second one nearly
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x200}
      - {series: 'kvnode_disk_full{job="kvnode", instance="n1"}', values: 0x9 1x30}
      - {series: 'kvnode_disk_full{job="kvnode", instance="n2"}', values: 0x40}
      - {series: 'kvnode_disk_full{job="kvnode", instance="n3"}', values: 0x40}
      - {series: 'kvnode_finding{job="kvnode", instance="n1", severity="warning", summary="its disk is nearly full"}', values: 1x9 stale}
      - {series: 'kvnode_finding{job="kvnode", instance="n2", severity="warning", summary="its disk is nearly full"}', values: _x20 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskNearlyFull", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskFull", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskFull", severity="warning"}', value: 1}
          - {labels: '{alertname="KvnodeDiskNearlyFull", severity="warning"}', value: 1}
          - {labels: '{alertname="KvnodeDisksNearlyFull", severity="critical"}', value: 1}

  - name: a repair by the scrub, and one at a start
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x200}
      - {series: 'kvnode_repairs_total{job="kvnode", instance="n1"}', values: 0x9 1x100}
      - {series: 'kvnode_repairs_total{job="kvnode", instance="n2"}', values: _x20 1x100}
      - {series: 'kvnode_uptime_seconds{job="kvnode", instance="n1"}', values: 9000+60x110}
      - {series: 'kvnode_uptime_seconds{job="kvnode", instance="n2"}', values: _x20 5+60x100}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KvnodeRepaired", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="KvnodeRepaired", severity="warning"}', value: 2}
      - expr: *firing
        eval_time: 90m
        exp_samples: []

  - name: an upgrade that is left unfinished
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x200}
      - {series: 'kvnode_shared_setting{job="kvnode", instance="n1", summary="versions", value="2"}', values: 1x90}
      - {series: 'kvnode_shared_setting{job="kvnode", instance="n2", summary="versions", value="2"}', values: _x80 1x10}
      - {series: 'kvnode_shared_setting{job="kvnode", instance="n1", summary="versions", value="1"}', values: _x90}
      - {series: 'kvnode_shared_setting{job="kvnode", instance="n2", summary="versions", value="1"}', values: 1x79 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples: []
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="KvnodeSettingsDiffer", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 85m
        exp_samples: []

  - name: the history stays short across a change of the leader
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x20}
      - {series: 'kvnode_has_leader{job="kvnode", instance="n1"}', values: 1x20}
      - {series: 'kvnode_finding{job="kvnode", instance="n1", severity="warning", summary="the history of the busiest keys is shorter than its age"}', values: 1x5 stale}
      - {series: 'kvnode_finding{job="kvnode", instance="n2", severity="warning", summary="the history of the busiest keys is shorter than its age"}', values: _x5 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="KvnodeHistoryShort", severity="warning"}', value: 1}

  - name: a wrong clock
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x10}
      - {series: 'kvnode_finding{job="kvnode", instance="n1", severity="warning", summary="its clock differs from those of other members"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="KvnodeClockDiffers", severity="warning"}', value: 1}

  - name: one archiver cannot upload, and later the other
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 1x40}
      - {series: 'up{job="kvarchive", instance="a2"}', values: 1x40}
      - {series: 'kvarchive_restorable_timestamp_seconds{job="kvarchive", instance="a1"}', values: 0x40}
      - {series: 'kvarchive_restorable_timestamp_seconds{job="kvarchive", instance="a2"}', values: 0+60x20 1200x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 32m
        exp_samples:
          - {labels: '{alertname="KvarchiveTooOld", severity="critical"}', value: 1}

  - name: one archiver stops, and later the other
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 0x40}
      - {series: 'up{job="kvarchive", instance="a2"}', values: 1x20 0x20}
      - {series: 'kvarchive_restorable_timestamp_seconds{job="kvarchive", instance="a2"}', values: 0+60x20 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 27m
        exp_samples:
          - {labels: '{alertname="KvarchiveTooOld", severity="critical"}', value: 1}

  - name: the only archiver misses entries
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 1x150}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a1"}', values: 0x70 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 70m
        exp_samples: []
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="KvarchiveGap", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 140m
        exp_samples: []

  - name: an archiver finds a gap when it returns after hours
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 0x70 1x80}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a1"}', values: _x71 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="KvarchiveGap", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 140m
        exp_samples: []

  - name: one archiver misses entries that the other has, and later both miss some
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 1x100}
      - {series: 'up{job="kvarchive", instance="a2"}', values: 1x100}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a1"}', values: 0x70 1x10 2x20}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a2"}', values: 0x81 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 75m
        exp_samples: []
      - expr: *firing
        eval_time: 85m
        exp_samples:
          - {labels: '{alertname="KvarchiveGap", severity="warning"}', value: 1}

  - name: one archiver misses entries while the other is down
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 1x100}
      - {series: 'up{job="kvarchive", instance="a2"}', values: 1x68 0x3 1x30}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a1"}', values: 0x70 1x30}
      - {series: 'kvarchive_gaps_total{job="kvarchive", instance="a2"}', values: 0x68 _x4 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="KvarchiveGap", severity="warning"}', value: 1}

  - name: one of three clusters is down, and the targets of another have gone
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x20}
      - {series: 'up{job="kvnode-prod", instance="n1"}', values: 1x4 0x15}
      - {series: 'up{job="kvnode-test", instance="n1"}', values: 1x10 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="KvnodeClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="KvnodeDown", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - {labels: '{alertname="KvnodeClusterDown", severity="critical"}', value: 2}
          - {labels: '{alertname="KvnodeDown", severity="warning"}', value: 1}

  - name: beside an archiver that works, one is down, one cannot prune and one saves nothing
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x60}
      - {series: 'up{job="kvarchive", instance="a1"}', values: 1x60}
      - {series: 'kvarchive_restorable_timestamp_seconds{job="kvarchive", instance="a1"}', values: 0+60x60}
      - {series: 'kvarchive_failing{job="kvarchive", instance="a1"}', values: 0 1x5 0x55}
      - {series: 'up{job="kvarchive", instance="a2"}', values: 0x60}
      - {series: 'kvarchive_failing{job="kvarchive", instance="a3"}', values: 1x60}
      - {series: 'kvarchive_restorable_timestamp_seconds{job="kvarchive", instance="a4"}', values: 0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="KvarchiveFails", severity="warning"}', value: 3}

  - name: an object is lost
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x150}
      - {series: 'kvarchive_losses_total{job="kvarchive", instance="a1"}', values: 0x70 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="KvarchiveLoss", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 140m
        exp_samples: []

  - name: of four checks one passes, one finds a gap, one fails, and one is old
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode", instance="n1"}', values: 1x10}
      - {series: 'kvarchive_verify_exit_code{job="node", instance="a1"}', values: 0x10}
      - {series: 'kvarchive_verify_timestamp_seconds{job="node", instance="a1"}', values: 0x10}
      - {series: 'kvarchive_verify_exit_code{job="node", instance="a2"}', values: 7x10}
      - {series: 'kvarchive_verify_exit_code{job="node", instance="a3"}', values: 1x10}
      - {series: 'kvarchive_verify_timestamp_seconds{job="node", instance="a4"}', values: -200000x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="KvarchiveNotVerified", severity="warning"}', value: 2}
