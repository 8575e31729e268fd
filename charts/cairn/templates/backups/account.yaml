{{- if (.Values.backups).enabled }}
{{- $this := list . "backup" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-backup
  {{- include "cairn.accountAnnotations" $this }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [cairn.storage]
    resources: [backuptargets, backupschedules]
    verbs: [list]
  - apiGroups: [cairn.storage]
    resources: [backuptargets/status, backupschedules/status]
    verbs: [patch]
  - apiGroups: [cairn.storage]
    resources: [backups]
    verbs: [list, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [namespaces, persistentvolumes]
    verbs: [get]
  # Pods say which PVCs belong together, and which have hooks.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  {{- if (.Values.copies).enabled }}
  - apiGroups: [cairn.storage]
    resources: [volumecopies]
    verbs: [list]
  - apiGroups: [cairn.storage]
    resources: [volumecopies/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims, persistentvolumes]
    verbs: [get, create]
  - apiGroups: [""]
    resources: [persistentvolumeclaims, persistentvolumeclaims/status, persistentvolumes]
    verbs: [patch]
  {{- end }}
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-backup}
subjects:
  - {kind: ServiceAccount, name: cairn-backup, namespace: {{ .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ append (.Values.backups.secrets | default list) "cairn-backup-targets" | toJson }}
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-backup
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-backup}
subjects:
  - {kind: ServiceAccount, name: cairn-backup, namespace: {{ .Release.Namespace }}}
{{- else if (.Values.copies).enabled }}
{{- fail "copies.enabled needs backups.enabled" }}
{{- end }}
