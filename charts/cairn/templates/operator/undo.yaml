{{- $this := list . "operator" }}
# Unless undo.enabled is set, nobody has this role until an administrator's `kubectl cairn` binds it for one request.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-undo
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets, deployments]
    verbs: [get, update, patch]
  - apiGroups: [apps]
    resources: [controllerrevisions, replicasets]
    verbs: [list]
  - apiGroups: [""]
    resources: [persistentvolumes, persistentvolumeclaims]
    verbs: [create, patch, delete]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [create]
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [list]
{{- if (.Values.undo).enabled }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-undo
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-undo}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
{{- range $role := list "view" "admin" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-undo-{{ $role }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-{{ $role }}: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [volumeundeletes, workloadrollbacks]
    verbs: [get, list, watch{{ if ne $role "view" }}, create, update, patch, delete{{ end }}]
{{- end }}
{{- end }}
