{{- if (.Values.networkPolicies).enabled }}
{{- $open := dict "operator" 7413 "csi-controller" 7425 }}
{{- range $component, $metrics := dict "operator" 7412 "csi-controller" 7410 "csi-node" 7411 "backup" 7413 "dashboard" 0 "snapshot-controller" 0 }}
{{- $this := list $ $component }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cairn-{{ $component }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "cairn.selector" $this | nindent 6 }}
  policyTypes: [Ingress, Egress]
  # Engines, the API server and backup targets are no pods, and their addresses are not known here.
  egress: [{}]
  {{- with $metrics }}
  ingress:
    - ports: [{port: {{ . }}}]
      {{- with $.Values.networkPolicies.metricsFrom }}
      from: {{ toJson . }}
      {{- end }}
    {{- /* The API server calls the webhook, and backup tools of any namespace authenticate for changed blocks. */}}
    {{- with get $open $component }}
    - ports: [{port: {{ . }}}]
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}
