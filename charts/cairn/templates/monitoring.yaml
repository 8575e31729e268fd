{{- if (.Values.monitoring).enabled }}
{{- $this := list . "engine" }}
{{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/ServiceMonitor" }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: cairn-engines
  labels:
    {{- include "cairn.monitoringLabels" $this | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  endpoints:
    {{- /* Alerts and dashboards name an engine by its node. */}}
    {{- $byNode := dict "action" "replace" "sourceLabels" (list "__meta_kubernetes_pod_node_name") "targetLabel" "instance" }}
    {{- include "cairn.scrapeEndpoints" (dict "port" "metrics" "relabelings" (list $byNode)) | nindent 4 }}
{{- end }}
{{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PodMonitor" }}
{{- range $component, $port := dict "operator" "metrics" "csi-controller" "health" "csi-node" "health" }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: cairn-{{ $component }}
  labels:
    {{- include "cairn.monitoringLabels" (list $ $component) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "cairn.selector" (list $ $component) | nindent 6 }}
  # The label `namespace` stays that of a schedule.
  podMetricsEndpoints:
    {{- if eq $component "operator" }}
    {{- include "cairn.scrapeEndpoints" (dict "port" $port "honorLabels" true) | nindent 4 }}
    {{- else }}
    - port: {{ $port }}
      honorLabels: true
    {{- end }}
{{- end }}
{{- end }}
{{- if .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PrometheusRule" }}
{{- $rules := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range (first $rules.groups).rules }}
{{- if $.Values.monitoring.runbookUrl }}
{{- $_ := set .annotations "runbook_url" (printf "%s#%s" $.Values.monitoring.runbookUrl (trimPrefix "Cairn" .alert | lower)) }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: cairn
  labels:
    {{- include "cairn.monitoringLabels" $this | nindent 4 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
{{- if and .Values.monitoring.dashboards (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/ServiceMonitor") }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-grafana
  labels:
    {{- include "cairn.monitoringLabels" $this | nindent 4 }}
    grafana_dashboard: "1"
data:
  {{- (.Files.Glob "files/grafana/*.json").AsConfig | nindent 2 }}
{{- end }}
{{- end }}
