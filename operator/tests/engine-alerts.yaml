# For `promtool test rules`: how long each alert waits. That it fires for its fault is tried on real engines.
rule_files: [rules.yaml]
evaluation_interval: 1m
tests:
  - name: for two minutes nothing answers, or everything is amiss; that is a restart
    interval: 1m
    input_series:
      - {series: 'up{job="cairn-engines"}', values: 1x4 0x1 1x30}
      - {series: cairn_meta_is_leader, values: 1x4 0x1 1x30}
      - {series: 'cairn_volume_info{volume="v"}', values: 1x40}
      - {series: 'cairn_volume_replicas_away{volume="v"}', values: 0x4 stale _ 1x3 0x30}
      - {series: cairn_disk_up, values: 1x4 0x3 1x30}
      - {series: cairn_key_requests_failed_total, values: 0x4 1x30}
      - {series: cairn_meta_unwritten, values: 0x4 1x5 0x30}
      - {series: 'cairn_stage_seconds_bucket{stage="commit", le="0.5"}', values: 0+10x4 40+10x30}
      - {series: 'cairn_stage_seconds_bucket{stage="commit", le="2"}', values: 0+10x35}
      - {series: 'cairn_stage_seconds_bucket{stage="commit", le="+Inf"}', values: 0+10x35}
    promql_expr_test:
      - {eval_time: 30m, expr: &fired 'group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1y]))', exp_samples: []}

  - name: all volumes stand still, so that nobody tells of a replica that is away
    interval: 1m
    input_series:
      - {series: 'cairn_volume_info{volume="v", claim="shop/data"}', values: 1x10}
      - {series: cairn_meta_is_leader, values: 0x10}
      - {series: cairn_meta_applied_index, values: 7x10}
    promql_expr_test:
      - {eval_time: 1m, expr: *fired, exp_samples: []}
    alert_rule_test:
      - eval_time: 2m
        alertname: CairnVolumesUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, volume: v, claim: shop/data}
            exp_annotations:
              summary: "Volumes are unavailable: they have lost their quorum of replicas, or leave requests unanswered."
              description: "Volume shop/data. `cairn runbook VolumesUnavailable` says what to do."
              runbook_url: "https://wiki.example/r#volumesunavailable"

  - name: no engine is scraped at all
    interval: 1m
    input_series: []
    promql_expr_test:
      - {eval_time: 2m, expr: *fired, exp_samples: [{labels: '{alertname="CairnNoMajority"}', value: 1}]}

  - name: engines wait for their first disks, and a new disk fills quickly
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 0x200}
      - {series: cairn_meta_applied_index, values: 0x200}
      - {series: cairn_disk_used_bytes, values: 0+2x200}
      - {series: cairn_disk_capacity_bytes, values: 1000x200}
    promql_expr_test:
      - {eval_time: 3h, expr: *fired, exp_samples: []}

  - name: a token and a schedule run out
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 1x3000}
      - {series: cairn_key_token_ends_timestamp_seconds, values: 777600x3000}
      - {series: cairn_key_token_lifetime_seconds, values: 2764800x3000}
      - {series: cairn_snapshot_schedule_due_timestamp_seconds, values: 172800x3000}
    promql_expr_test:
      - {eval_time: 48h, expr: *fired, exp_samples: []}
      - eval_time: 50h
        expr: *fired
        exp_samples: [{labels: '{alertname="CairnKeyTokenEnds"}', value: 1}, {labels: '{alertname="CairnSnapshotsOverdue"}', value: 1}]

  - name: a token of an hour is renewed, and snapshots are made each minute and each week
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 1x4000}
      - {series: cairn_key_token_ends_timestamp_seconds, values: 2400+60x4000}
      - {series: cairn_key_token_lifetime_seconds, values: 3600x4000}
      - {series: 'cairn_snapshot_schedule_due_timestamp_seconds{schedule="often"}', values: -65+60x4000}
      - {series: 'cairn_snapshot_schedule_due_timestamp_seconds{schedule="weekly"}', values: 604800x4000}
    promql_expr_test:
      - {eval_time: 66h, expr: *fired, exp_samples: []}

  - name: a pool waits three minutes for new nodes, and later for good; a guard never starts; a node will expire
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 1x60}
      - {series: cairn_volumes_at_risk, values: 2x3 0x15 2x40}
      - {series: 'cairn_node_unguarded{node="a"}', values: _x30 1x30}
      - {series: 'cairn_node_expires{node="a"}', values: _x30 1x30}
      - {series: 'cairn_node_evacuation_too_slow{node="a"}', values: _x40 1x20}
    promql_expr_test:
      - {eval_time: 24m, expr: *fired, exp_samples: []}
      - {eval_time: 34m, expr: *fired, exp_samples: [{labels: '{alertname="CairnVolumesAtRisk"}', value: 1}]}
      - eval_time: 45m
        expr: *fired
        exp_samples:
          - {labels: '{alertname="CairnVolumesAtRisk"}', value: 1}
          - {labels: '{alertname="CairnGuardNotRunning"}', value: 1}
          - {labels: '{alertname="CairnNodesExpire"}', value: 1}
          - {labels: '{alertname="CairnEvacuationTooSlow"}', value: 1}

  - name: one creation is retried; an attachment fails every six minutes; a node loses its replication network
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 1x60}
      - {series: 'cairn_csi_call_duration_seconds_count{method="CreateVolume", code="Unavailable"}', values: 1x4 2x55}
      - {series: 'cairn_csi_call_duration_seconds_count{method="ControllerPublishVolume", code="Aborted"}', values: 1x29 2x5 3x5 4x5 5x5}
      - {series: 'cairn_node_isolated{peer="a"}', values: _x30 1x30}
    promql_expr_test:
      - {eval_time: 30m, expr: *fired, exp_samples: []}
      - eval_time: 50m
        expr: *fired
        exp_samples:
          - {labels: '{alertname="CairnCsiAttachFailing"}', value: 1}
          - {labels: '{alertname="CairnEngineSilent"}', value: 1}

  - name: after an hour without a fault, a volume stops again and again, and writes and creations are slow
    interval: 1m
    input_series:
      - {series: cairn_meta_is_leader, values: 1x100}
      - {series: 'cairn_volume_info{volume="v"}', values: 1x100}
      - {series: 'cairn_volume_replicas_away{volume="v"}', values: 0x60 stale 0x2 stale 0x2 stale 0x2 stale 0x2 stale 0x2 stale 0x20}
      - {series: 'cairn_stage_seconds_bucket{stage="commit", le="0.1"}', values: 0+10x60 605+5x40}
      - {series: 'cairn_stage_seconds_count{stage="commit"}', values: 0+10x100}
      - {series: 'cairn_csi_call_duration_seconds_bucket{method="CreateVolume", code="Ok", le="10"}', values: 0+1x60 60x40}
      - {series: 'cairn_csi_call_duration_seconds_count{method="CreateVolume", code="Ok"}', values: 0+1x100}
    promql_expr_test:
      - {eval_time: 65m, expr: *fired, exp_samples: []}
      - eval_time: 90m
        expr: *fired
        exp_samples:
          - {labels: '{alertname="CairnAvailabilityBudgetBurn"}', value: 1}
          - {labels: '{alertname="CairnLatencyBudgetBurn"}', value: 1}
          - {labels: '{alertname="CairnCsiCreationSlow"}', value: 1}
