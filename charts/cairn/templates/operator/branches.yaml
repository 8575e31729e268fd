{{- if (.Values.branches).enabled }}
{{- /* Whoever edits a namespace may ask for a branch. Only its administrators may give its data away. */}}
{{- range $role, $resources := dict "view" "volumebranches, volumegrants" "edit" "volumebranches" "admin" "volumegrants" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-branches-{{ $role }}
  labels:
    {{- include "cairn.labels" (list $ "operator") | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [{{ $resources }}]
    verbs: [get, list, watch{{ if ne $role "view" }}, create, update, patch, delete{{ end }}]
{{- end }}
{{- end }}
