# For `promtool test rules`. One schedule is well, one never made a backup, and one makes some that are not verified.
rule_files: [rules.yaml]
evaluation_interval: 5m
tests:
  - interval: 5m
    input_series:
      - {series: 'cairn_backup_last_success_timestamp_seconds{schedule="well"}', values: 0+300x2700}
      - {series: 'cairn_backup_last_verified_timestamp_seconds{schedule="well"}', values: 0+300x2700}
      - {series: 'cairn_backup_last_success_timestamp_seconds{schedule="never"}', values: 0+0x700}
      - {series: 'cairn_backup_last_success_timestamp_seconds{schedule="unproved"}', values: 0+300x2700}
      - {series: 'cairn_backup_last_verified_timestamp_seconds{schedule="unproved"}', values: 0+0x2700}
      - {series: 'cairn_backup_target_ready{target="vault"}', values: 1+0x11 0+0x11 1+0x2600}
      - {series: 'up{job="cairn-system/cairn-backup"}', values: 1+0x2700}
    promql_expr_test:
      - {eval_time: 65m, expr: &firing 'count by (alertname, schedule) (ALERTS{alertstate="firing"})', exp_samples: []}
      - {eval_time: 90m, expr: *firing, exp_samples: [{labels: '{alertname="CairnBackupTargetNotReady"}', value: 1}]}
      - {eval_time: 48h, expr: *firing, exp_samples: []}
      - {eval_time: 50h, expr: *firing, exp_samples: [{labels: '{alertname="CairnBackupOverdue", schedule="never"}', value: 1}]}
      - {eval_time: 216h, expr: *firing, exp_samples: []}
      - {eval_time: 218h, expr: *firing, exp_samples: [{labels: '{alertname="CairnBackupUnverified", schedule="unproved"}', value: 1}]}
      - {eval_time: 226h, expr: *firing, exp_samples: [{labels: '{alertname="CairnBackupWorkerDown"}', value: 1}]}
  - interval: 1m
    input_series:
      - {series: 'cairn_copy_standby_timestamp_seconds{copy="db"}', values: 0+60x10 600+0x20}
      - {series: 'cairn_copy_interval_seconds{copy="db"}', values: 60+0x30}
      - {series: 'up{job="cairn-system/cairn-backup"}', values: 1+0x30}
    promql_expr_test:
      - {eval_time: 15m, expr: *firing, exp_samples: []}
      - {eval_time: 25m, expr: *firing, exp_samples: [{labels: '{alertname="CairnCopyOverdue"}', value: 1}]}
