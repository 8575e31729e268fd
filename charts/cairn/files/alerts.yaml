# Made by `cairn alerts`. Name the job that scrapes the engines `cairn-engines`.
groups:
  - name: cairn
    rules:
      - alert: "CairnVolumesUnavailable"
        expr: "max by (volume, claim) (cairn_volume_info) unless on (volume) (cairn_volume_replicas_away unless on (volume) cairn_volume_stalled_seconds)"
        for: "2m"
        labels: {"severity":"critical"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook VolumesUnavailable` says what to do.","summary":"Volumes are unavailable: they have lost their quorum of replicas, or leave requests unanswered."}
      - alert: "CairnNoMajority"
        expr: "(sum(cairn_meta_is_leader) or vector(0)) == 0 unless on () max(cairn_meta_applied_index) == 0"
        for: "2m"
        labels: {"severity":"critical"}
        annotations: {"description":"The whole cluster. `cairn runbook NoMajority` says what to do.","summary":"The meta group has no leader: nothing can be created, changed, deleted or repaired."}
      - alert: "CairnBlocksLost"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_lost_bytes > 0"
        for: "0m"
        labels: {"severity":"critical"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook BlocksLost` says what to do.","summary":"A volume or its snapshots have lost blocks: they are corrupt, and no reachable replica has an intact copy."}
      - alert: "CairnReplicasDiffer"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_replicas_set_aside > 0"
        for: "0m"
        labels: {"severity":"critical"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook ReplicasDiffer` says what to do.","summary":"The replicas of a volume have different content. Clients keep one version, which may be the wrong one, or are not served at all."}
      - alert: "CairnWitnessFull"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_witness_full == 1"
        for: "0m"
        labels: {"severity":"critical"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook WitnessFull` says what to do.","summary":"Writes wait: one of a volume's two replicas is missing, and its witness is full."}
      - alert: "CairnOneCopy"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_one_copy == 1"
        for: "0m"
        labels: {"severity":"critical"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook OneCopy` says what to do.","summary":"A volume is down to one full copy: losing that disk would lose acknowledged writes."}
      - alert: "CairnDiskFailed"
        expr: "cairn_disk_up == 0"
        for: "5m"
        labels: {"severity":"critical"}
        annotations: {"description":"Disk {{ $labels.path }} of {{ $labels.instance }}. `cairn runbook DiskFailed` says what to do.","summary":"A disk has failed, hangs or is offline."}
      - alert: "CairnDiskFailing"
        expr: "cairn_disk_failing == 1"
        for: "0m"
        labels: {"severity":"critical"}
        annotations: {"description":"Disk {{ $labels.path }} of {{ $labels.instance }}. `cairn runbook DiskFailing` says what to do.","summary":"A disk still serves, but is about to fail."}
      - alert: "CairnDiskNearlyFull"
        expr: "cairn_disk_fullness >= 2"
        for: "5m"
        labels: {"severity":"critical"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook DiskNearlyFull` says what to do.","summary":"A disk is nearly full. When it is full, writes that need new space fail."}
      - alert: "CairnNoRoomForReplica"
        expr: "cairn_disk_replicas_without_room > 0"
        for: "5m"
        labels: {"severity":"critical"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook NoRoomForReplica` says what to do.","summary":"Replicas cannot keep up, because their disk is full."}
      - alert: "CairnKeysOutOfReach"
        expr: "increase(cairn_key_requests_failed_total[5m]) > 0"
        for: "6m"
        labels: {"severity":"critical"}
        annotations: {"description":"Node {{ $labels.instance }}. `cairn runbook KeysOutOfReach` says what to do.","summary":"An engine cannot access its master keys, so it cannot open encrypted volumes."}
      - alert: "CairnCertificateEnds"
        expr: "cairn_certificate_ends_timestamp_seconds - time() < 7 * 86400"
        for: "1h"
        labels: {"severity":"critical"}
        annotations: {"description":"Node {{ $labels.instance }}. `cairn runbook CertificateEnds` says what to do.","summary":"An engine's certificate expires within a week."}
      - alert: "CairnEngineSilent"
        expr: "up{job=\"cairn-engines\"} == 0 or max by (peer) (cairn_node_isolated)"
        for: "2m"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ or $labels.peer $labels.instance }}. `cairn runbook EngineSilent` says what to do.","summary":"A node's engine is unreachable: volumes with a replica there have one replica fewer."}
      - alert: "CairnVolumesDegraded"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_replicas_away > 0"
        for: "5m"
        labels: {"severity":"warning"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook VolumesDegraded` says what to do.","summary":"Volumes are degraded: they are available, but have fewer healthy replicas than they should."}
      - alert: "CairnWitnessFilling"
        expr: "cairn_disk_witness_bytes > cairn_disk_free_bytes"
        for: "0m"
        labels: {"severity":"warning"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook WitnessFilling` says what to do.","summary":"The witnesses on a disk have used half of their space for writes that missing replicas lack."}
      - alert: "CairnRecoveryPointsLost"
        expr: "max by (volume, claim) (cairn_volume_info) and on (volume) cairn_volume_losing_recovery_points == 1"
        for: "0m"
        labels: {"severity":"warning"}
        annotations: {"description":"Volume {{ or $labels.claim $labels.volume }}. `cairn runbook RecoveryPointsLost` says what to do.","summary":"A volume loses its recovery points or takes no new ones, because a disk is about to fill or it has too many snapshots."}
      - alert: "CairnBlocksDamaged"
        expr: "increase(cairn_disk_blocks_damaged_total[1d]) > 0"
        for: "0m"
        labels: {"severity":"warning"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook BlocksDamaged` says what to do.","summary":"A disk has returned corrupt blocks, and may be failing."}
      - alert: "CairnDiskFullSoon"
        expr: "predict_linear(cairn_disk_used_bytes[2d], 5 * 86400) > cairn_disk_capacity_bytes and cairn_disk_used_bytes / cairn_disk_capacity_bytes > 0.6"
        for: "1h"
        labels: {"severity":"warning"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook DiskFullSoon` says what to do.","summary":"At the current rate, a disk will be full within five days."}
      - alert: "CairnMapMemoryLow"
        expr: "cairn_map_memory_shortfall_bytes > 0"
        for: "1h"
        labels: {"severity":"warning"}
        annotations: {"description":"Disk {{ $labels.disk }} of {{ $labels.instance }}. `cairn runbook MapMemoryLow` says what to do.","summary":"A disk's block map cache is too small for its data. The engine slows down, and can exceed its memory budget."}
      - alert: "CairnWritesSlow"
        expr: "histogram_quantile(0.99, sum without (op, stage) (rate(cairn_stage_seconds_bucket{stage=\"commit\"}[2m]))) > 0.5"
        for: "10m"
        labels: {"severity":"warning"}
        annotations: {"description":"Volumes led by {{ $labels.instance }}. `cairn runbook WritesSlow` says what to do.","summary":"The 99th percentile of write latency has exceeded half a second for minutes."}
      - alert: "CairnKeyTokenEnds"
        expr: "cairn_key_token_ends_timestamp_seconds - time() < clamp_max(cairn_key_token_lifetime_seconds / 2, 7 * 86400)"
        for: "1h"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ $labels.instance }}. `cairn runbook KeyTokenEnds` says what to do.","summary":"The Vault token expires within a week, and renewal no longer extends it."}
      - alert: "CairnCatalogueUnwritten"
        expr: "cairn_meta_unwritten == 1"
        for: "10m"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ $labels.instance }}. `cairn runbook CatalogueUnwritten` says what to do.","summary":"An engine cannot write the catalogue to its data directory."}
      - alert: "CairnRebuildsPaused"
        expr: "max(cairn_rebuilds_paused) == 1"
        for: "30m"
        labels: {"severity":"warning"}
        annotations: {"description":"The whole cluster. `cairn runbook RebuildsPaused` says what to do.","summary":"Rebuilds are paused: lost replicas are not replaced, and no replica moves."}
      - alert: "CairnAvailabilityBudgetBurn"
        expr: "(1 - avg_over_time(((count(group by (volume) (cairn_volume_replicas_away) unless on (volume) cairn_volume_stalled_seconds) or vector(0)) / (count(group by (volume) (cairn_volume_info)) or absent(cairn_volumes) * (max(last_over_time(cairn_volumes[1h])) > 0)))[1h:30s]) > 0.0144 and 1 - avg_over_time(((count(group by (volume) (cairn_volume_replicas_away) unless on (volume) cairn_volume_stalled_seconds) or vector(0)) / (count(group by (volume) (cairn_volume_info)) or absent(cairn_volumes) * (max(last_over_time(cairn_volumes[1h])) > 0)))[5m:30s]) > 0.0144) or (sum_over_time((1 - (count(group by (volume) (cairn_volume_replicas_away) unless on (volume) cairn_volume_stalled_seconds) or vector(0)) / (count(group by (volume) (cairn_volume_info)) or absent(cairn_volumes) * (max(last_over_time(cairn_volumes[1h])) > 0)))[6h:1m]) / 360 > 0.006 and 1 - avg_over_time(((count(group by (volume) (cairn_volume_replicas_away) unless on (volume) cairn_volume_stalled_seconds) or vector(0)) / (count(group by (volume) (cairn_volume_info)) or absent(cairn_volumes) * (max(last_over_time(cairn_volumes[1h])) > 0)))[30m:30s]) > 0.006)"
        for: "10m"
        labels: {"severity":"warning"}
        annotations: {"description":"The whole cluster. `cairn runbook AvailabilityBudgetBurn` says what to do.","summary":"Volumes are unavailable too often for an objective of 99.9%."}
      - alert: "CairnLatencyBudgetBurn"
        expr: "(1 - sum(rate(cairn_stage_seconds_bucket{stage=\"commit\", le=\"0.1\"}[1h])) / sum(rate(cairn_stage_seconds_count{stage=\"commit\"}[1h])) > 0.0144 and 1 - sum(rate(cairn_stage_seconds_bucket{stage=\"commit\", le=\"0.1\"}[5m])) / sum(rate(cairn_stage_seconds_count{stage=\"commit\"}[5m])) > 0.0144) or (1 - sum(rate(cairn_stage_seconds_bucket{stage=\"commit\", le=\"0.1\"}[6h])) / sum(rate(cairn_stage_seconds_count{stage=\"commit\"}[6h])) > 0.006 and 1 - sum(rate(cairn_stage_seconds_bucket{stage=\"commit\", le=\"0.1\"}[30m])) / sum(rate(cairn_stage_seconds_count{stage=\"commit\"}[30m])) > 0.006)"
        for: "15m"
        labels: {"severity":"warning"}
        annotations: {"description":"The whole cluster. `cairn runbook LatencyBudgetBurn` says what to do.","summary":"Too many writes are slow for an objective of 99.9% within 100 ms."}
      - alert: "CairnCsiDriverDown"
        expr: "up{job=~\"(.*/)?cairn-csi-(controller|node)\"} == 0 or ((absent(up{job=~\"(.*/)?cairn-csi-controller\"}) or absent(up{job=~\"(.*/)?cairn-csi-node\"})) and on () up{job=~\"(.*/)?cairn-operator\"})"
        for: "5m"
        labels: {"severity":"warning"}
        annotations: {"description":"{{ or $labels.pod $labels.job \"All controllers or all node plugins\" }}. `cairn runbook CsiDriverDown` says what to do.","summary":"A pod of the CSI driver does not answer."}
      - alert: "CairnCsiCreationSlow"
        expr: "1 - (sum(rate(cairn_csi_call_duration_seconds_bucket{method=\"CreateVolume\", code=\"Ok\", le=~\"10(.0)?\"}[15m])) or vector(0)) / sum(rate(cairn_csi_call_duration_seconds_count{method=\"CreateVolume\", code!~\"InvalidArgument|OutOfRange|ResourceExhausted\"}[15m])) > 0.1"
        for: "20m"
        labels: {"severity":"warning"}
        annotations: {"description":"The CSI controller. `cairn runbook CsiCreationSlow` says what to do.","summary":"More than a tenth of volume creations fail or take over 10 seconds."}
      - alert: "CairnCsiAttachFailing"
        expr: "sum by (instance, pod) (rate(cairn_csi_call_duration_seconds_count{method=~\"ControllerPublishVolume|NodeGetInfo|NodeStageVolume|NodePublishVolume\", code!=\"Ok\"}[7m])) > 0"
        for: "15m"
        labels: {"severity":"warning"}
        annotations: {"description":"{{ or $labels.pod $labels.instance }}. `cairn runbook CsiAttachFailing` says what to do.","summary":"Volumes keep failing to attach or mount."}
      - alert: "CairnQuotaNearlyUsed"
        expr: "max by (tenant, resource) (cairn_quota_used / cairn_quota_limit) >= 0.8"
        for: "15m"
        labels: {"severity":"warning"}
        annotations: {"description":"Tenant {{ $labels.tenant }}, {{ $labels.resource }}. `cairn runbook QuotaNearlyUsed` says what to do.","summary":"A tenant uses at least 80% of a limit."}
      - alert: "CairnVolumesAtRisk"
        expr: "max(cairn_volumes_at_risk) > 0"
        for: "5m"
        labels: {"severity":"critical"}
        annotations: {"description":"{{ $value }} volumes. `cairn runbook VolumesAtRisk` says what to do.","summary":"Cordoned or leaving nodes hold a quorum of a volume's replicas, and the replicas are not being moved away."}
      - alert: "CairnEvacuationTooSlow"
        expr: "max by (node) (cairn_node_evacuation_too_slow) > 0"
        for: "3m"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ $labels.node }}. `cairn runbook EvacuationTooSlow` says what to do.","summary":"A node's replicas take longer to move than its provider waits for a drain by default."}
      - alert: "CairnGuardNotRunning"
        expr: "max by (node) (cairn_node_unguarded) > 0"
        for: "5m"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ $labels.node }}. `cairn runbook GuardNotRunning` says what to do.","summary":"A node with replicas has no running guard pod, so its drain fails or is not blocked."}
      - alert: "CairnNodesExpire"
        expr: "max by (node) (cairn_node_expires) > 0"
        for: "15m"
        labels: {"severity":"warning"}
        annotations: {"description":"Node {{ $labels.node }}. `cairn runbook NodesExpire` says what to do.","summary":"Karpenter will delete a node with replicas at a fixed time, whether or not they have moved."}
      - alert: "CairnSnapshotsOverdue"
        expr: "time() - cairn_snapshot_schedule_due_timestamp_seconds > 120"
        for: "1h"
        labels: {"severity":"warning"}
        annotations: {"description":"Schedule {{ $labels.namespace }}/{{ $labels.schedule }}. `cairn runbook SnapshotsOverdue` says what to do.","summary":"A scheduled snapshot of a PVC is overdue."}
