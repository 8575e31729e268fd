{{- if include "cairn.changedBlocks" . }}
{{- $this := list . "csi-controller" }}
{{- $name := "cairn-changed-blocks" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
spec:
  selector:
    {{- include "cairn.selector" $this | nindent 4 }}
  ports:
    - {name: grpc, port: 7425}
---
# The operator issues the sidecar's certificate and writes the SnapshotMetadataService. This role owns both.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
rules:
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    resourceNames: [{{ $name }}]
    verbs: [get]
  - apiGroups: [cbt.storage.k8s.io]
    resources: [snapshotmetadataservices]
    verbs: [create]
  - apiGroups: [cbt.storage.k8s.io]
    resources: [snapshotmetadataservices]
    resourceNames: [csi.cairn.storage]
    verbs: [get, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "cairn.labels" (list . "operator") | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
{{- end }}
