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

{{/* The `pod` values of a component over the common ones, as JSON. Takes (list $ "component"). */}}
{{- define "cairn.pod" -}}
{{- $values := (index . 0).Values }}
{{- $own := dict "operator" $values.operator "csi-controller" $values.csi.controller "csi-node" $values.csi.node "backup" $values.backups "dashboard" $values.dashboard "snapshot-controller" $values.snapshots.controller }}
{{- mergeOverwrite (deepCopy ($values.pod | default dict)) ((get $own (index . 1) | default dict).pod | default dict) | toJson }}
{{- end }}

{{/* The labels and annotations of a pod. Takes (list $ "component" annotations). Cairn's own win. */}}
{{- define "cairn.podMetadata" -}}
{{- $pod := include "cairn.pod" . | fromJson -}}
labels:
  {{- merge (include "cairn.labels" . | fromYaml) ($pod.labels | default dict) | toYaml | nindent 2 }}
{{- with merge (index . 2) ($pod.annotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "cairn.accountAnnotations" -}}
{{- with (include "cairn.pod" . | fromJson).serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end }}

{{/* The end of the `env` of a pod's main container. */}}
{{- define "cairn.env" -}}
{{- range (include "cairn.pod" . | fromJson).env }}
            - {{ toJson . }}
{{- end }}
{{- end }}

{{/* Where a Deployment's pods run. Takes (list $ "component" "default priority class"). */}}
{{- define "cairn.placement" -}}
{{- $pod := include "cairn.pod" . | fromJson }}
{{- with $pod.priorityClassName | default (index . 2) -}}
priorityClassName: {{ quote . }}
{{ end -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($pod.nodeSelector | default dict) | toJson }}
affinity:
  {{- mergeOverwrite (include "cairn.apart" . | fromYaml) ($pod.affinity | default dict) | toYaml | nindent 2 }}
{{- /* A pod on a dead node must not be waited for: its successor starts elsewhere at once. The first match counts. */}}
tolerations:
  - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
  - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
  {{- /* Only the operator lifts this taint. Its twin with the effect PreferNoSchedule makes such a node the last choice. */}}
  {{- if eq (index . 1) "operator" }}
  - {key: cairn.storage/fenced, operator: Exists, effect: NoSchedule}
  {{- end }}
  {{- range $pod.tolerations }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{/* Two replicas are of no use on one node: the one that dies. */}}
{{- define "cairn.apart" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            {{- include "cairn.selector" . | nindent 12 }}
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

{{/* Not empty if the chart runs a snapshot controller. */}}
{{- define "cairn.snapshotController" -}}
{{- if and .Values.snapshots.enabled (.Values.snapshots.controller).enabled }}true{{ end }}
{{- end }}

{{- define "cairn.snapshotApis" -}}
[snapshot.storage.k8s.io/v1/VolumeSnapshotClass, groupsnapshot.storage.k8s.io/v1/VolumeGroupSnapshotClass]
{{- end }}

{{/* Takes (list $ "GROUP/VERSION/KIND"). */}}
{{- define "cairn.snapshotClass" -}}
apiVersion: {{ dir (index . 1) }}
kind: {{ base (index . 1) }}
metadata:
  name: cairn
  labels:
    {{- include "cairn.labels" (list (index . 0) "csi") | nindent 4 }}
driver: csi.cairn.storage
deletionPolicy: Delete
{{- end }}

{{/* The bytes of a size such as 100Gi, as a floating-point number: the schema allows sizes that overflow an integer. */}}
{{- define "cairn.bytes" -}}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 }}
{{- $number := regexFind "^[0-9]+" . }}
{{- mulf $number (get $units (trimPrefix $number .)) }}
{{- end }}

{{- /*
The endpoints of a monitor whose pods name tenants, from the fields that both have. The token goes only over TLS: a pod that the operator
marks as unable to speak it is scraped without.
*/}}
{{- define "cairn.scrapeEndpoints" -}}
{{- $mark := dict "sourceLabels" (list "__meta_kubernetes_pod_annotation_cairn_storage_metrics_scheme") "regex" "http" }}
{{- $relabelings := .relabelings | default list }}
{{- $secure := dict "scheme" "https" "relabelings" (prepend $relabelings (merge (dict "action" "drop") $mark)) }}
{{- $_ := set $secure "authorization" (dict "credentials" (dict "name" "cairn-metrics" "key" "token")) }}
{{- $_ := set $secure "tlsConfig" (dict "serverName" "cairn-metrics" "ca" (dict "secret" (dict "name" "cairn-metrics" "key" "ca.crt"))) }}
{{- $plain := dict "relabelings" (prepend $relabelings (merge (dict "action" "keep") $mark)) }}
{{- toYaml (list (merge $secure .) (merge $plain .)) }}
{{- end }}
