{{- define "cairn.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- if not .Values.image.tag }}{{ with index .Chart.Annotations "cairn.storage/image-digest" }}@{{ . }}{{ end }}{{ end }}
{{- end }}

{{/* The same with NFS-Ganesha. */}}
{{- define "cairn.nfsImage" -}}
{{- if and (contains "@" (toString .Values.image.tag)) (not .Values.sharedFilesystems.image) }}
{{- fail "image.tag has a digest: pin sharedFilesystems.image, too" }}
{{- end -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}-nfs
{{- if not .Values.image.tag }}{{ with index .Chart.Annotations "cairn.storage/image-nfs-digest" }}@{{ . }}{{ end }}{{ end }}
{{- end }}

{{/* Labels that select: they never change. Takes (list $ "component"). */}}
{{- define "cairn.selector" -}}
app.kubernetes.io/name: cairn
app.kubernetes.io/component: {{ index . 1 }}
{{- end }}

{{- define "cairn.labels" -}}
{{ include "cairn.selector" . }}
{{- with index . 0 }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}
{{- end }}

{{/* With those by which an installation of Prometheus finds its objects. */}}
{{- define "cairn.monitoringLabels" -}}
{{ include "cairn.labels" . }}
{{- with (index . 0).Values.monitoring.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "cairn.pullSecrets" -}}
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ . }}
{{- end }}
{{- end }}
{{- end }}

{{/* For containers that need nothing of their node. */}}
{{- define "cairn.confined" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Two replicas are of no use on one node: the one that dies. */}}
{{- define "cairn.apart" -}}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "cairn.selector" . | nindent 14 }}
{{- end }}

{{/* A pod on a dead node must not be waited for: its successor starts elsewhere at once. */}}
{{- define "cairn.impatient" -}}
tolerations:
  - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
{{- end }}

{{/* What a pod needs to reach the targets of backups. `--reuse-values` of an earlier release has no `backups`. */}}
{{- define "cairn.backupMounts" -}}
{{- if (.Values.backups).volume }}
            - {name: backups, mountPath: /backups}
{{- end }}
{{- if (.Values.backups).authorities }}
            - {name: authorities, mountPath: /etc/ssl/certs, readOnly: true}
{{- end }}
{{- end }}

{{- define "cairn.backupVolumes" -}}
{{- with (.Values.backups).volume }}
        - {{ merge (dict "name" "backups") . | toJson }}
{{- end }}
{{- with (.Values.backups).authorities }}
        - {name: authorities, configMap: {name: {{ . | quote }}}}
{{- end }}
{{- end }}

{{/* Not empty where the cluster has the definition by which backup tools find changed blocks. */}}
{{- define "cairn.changedBlocks" -}}
{{- if and .Values.snapshots.enabled (.Capabilities.APIVersions.Has "cbt.storage.k8s.io/v1beta1/SnapshotMetadataService") }}true{{ end }}
{{- end }}
