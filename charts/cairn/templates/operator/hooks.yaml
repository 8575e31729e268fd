{{- range (.Values.hooks).namespaces | default list | uniq }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-hooks
  namespace: {{ quote . }}
  labels:
    {{- include "cairn.labels" (list $ "operator") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, patch]
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [get, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-hooks
  namespace: {{ quote . }}
  labels:
    {{- include "cairn.labels" (list $ "operator") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-hooks}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ $.Release.Namespace }}}
  {{- if ($.Values.backups).enabled }}
  - {kind: ServiceAccount, name: cairn-backup, namespace: {{ $.Release.Namespace }}}
  {{- end }}
{{- end }}
