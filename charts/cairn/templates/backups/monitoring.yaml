{{- if and (.Values.backups).enabled (.Values.monitoring).enabled (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PodMonitor") (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PrometheusRule") }}
{{- $this := list . "backup" }}
{{- $ages := .Values.monitoring.maxAge }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.monitoringLabels" $this | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  # The label `namespace` stays that of the schedule.
  podMetricsEndpoints:
    {{- include "cairn.scrapeEndpoints" (dict "port" "metrics" "honorLabels" true) | nindent 4 }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.monitoringLabels" $this | nindent 4 }}
spec:
  groups:
    - name: cairn-backup
      rules:
        - alert: CairnBackupOverdue
          expr: time() - cairn_backup_last_success_timestamp_seconds > {{ int64 $ages.backupHours }} * 3600
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: A PVC of a schedule has no recent backup.
            description: "`cairn runbook BackupOverdue` says what to do."
            {{- with $.Values.monitoring.runbookUrl }}
            runbook_url: {{ printf "%s#backupoverdue" . | quote }}
            {{- end }}
        - alert: CairnBackupUnverified
          expr: time() - cairn_backup_last_verified_timestamp_seconds > {{ int64 $ages.verifiedHours }} * 3600
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: A PVC of a schedule has no recent verified backup.
            description: "`cairn runbook BackupUnverified` says what to do."
            {{- with $.Values.monitoring.runbookUrl }}
            runbook_url: {{ printf "%s#backupunverified" . | quote }}
            {{- end }}
        - alert: CairnBackupTargetNotReady
          expr: cairn_backup_target_ready == 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: A backup target is unreachable, denies access, or has a corrupt backup.
            description: "`cairn runbook BackupTargetNotReady` says what to do."
            {{- with $.Values.monitoring.runbookUrl }}
            runbook_url: {{ printf "%s#backuptargetnotready" . | quote }}
            {{- end }}
        - alert: CairnCopyOverdue
          expr: time() - cairn_copy_standby_timestamp_seconds > cairn_copy_interval_seconds + 60
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The standby of a copy has missed its rounds.
            description: "`cairn runbook CopyOverdue` says what to do."
            {{- with $.Values.monitoring.runbookUrl }}
            runbook_url: {{ printf "%s#copyoverdue" . | quote }}
            {{- end }}
        - alert: CairnBackupWorkerDown
          expr: absent(up{job="{{ .Release.Namespace }}/cairn-backup"} == 1)
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The backup worker is down: no scheduled backups run, and the other backup alerts cannot fire."
            description: "`cairn runbook BackupWorkerDown` says what to do."
            {{- with $.Values.monitoring.runbookUrl }}
            runbook_url: {{ printf "%s#backupworkerdown" . | quote }}
            {{- end }}
{{- end }}
