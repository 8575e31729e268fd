{{- $this := list . "engine" }}
{{- /* What clusters want to see before they let critical and privileged pods run. The operator makes the engines themselves. */}}
{{- range $component := list "engine" "csi-node" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-{{ $component }}
  {{- include "cairn.accountAnnotations" (list $ $component) }}
  labels:
    {{- include "cairn.labels" (list $ $component) | nindent 4 }}
automountServiceAccountToken: false
---
{{- end }}
# Some clusters allow critical pods only in namespaces with a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: cairn-critical-pods
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-privileged
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:privileged"}
subjects:
  - {kind: ServiceAccount, name: cairn-engine, namespace: {{ .Release.Namespace }}}
  - {kind: ServiceAccount, name: cairn-csi-node, namespace: {{ .Release.Namespace }}}
---
# All other pods run as a fixed user, which OpenShift's default constraint refuses.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-nonroot
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:openshift:scc:nonroot-v2"}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:serviceaccounts:{{ .Release.Namespace }}"}
{{- end }}
