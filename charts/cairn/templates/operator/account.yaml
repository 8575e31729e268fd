{{- $this := list . "operator" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-operator
  {{- include "cairn.accountAnnotations" $this }}
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-operator
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [cairn.storage]
    resources: [storageclusters, storagepools, storagenodes]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [cairn.storage]
    resources: [storageclusters/status, storagepools/status, storagenodes/status, snapshotschedules/status, volumes/status, volumereverts/status, storagequotas/status]
    verbs: [patch]
  - apiGroups: [cairn.storage]
    resources: [volumes]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [cairn.storage]
    resources: [snapshotschedules, volumereverts, storagequotas]
    verbs: [get, list, watch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotcontents]
    verbs: [get, list, create, patch, delete]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get]
  # A snapshot that is lost is marked as failed.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots/status, volumesnapshotcontents/status]
    verbs: [patch]
  # For the automatic expansion of PVCs.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, watch, patch]
  # A node whose machine is about to be deleted is emptied first.
  - apiGroups: [karpenter.sh]
    resources: [nodeclaims]
    verbs: [list]
  - apiGroups: [cluster.x-k8s.io]
    resources: [machines]
    verbs: [list]
  # A dead node gets a taint, and loses the pods that wait for it with our volumes.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [nodes/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims, persistentvolumes]
    verbs: [get]
  # A namespace that is created again does not own its predecessor's deleted volumes and backups.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [get, list, watch]
  # A blank device may be another driver's volume.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [csidrivers]
    resourceNames: [csi.cairn.storage]
    verbs: [get]
  # A VolumeRevert must name all PVCs of a workload, also of one that is scaled to zero or between two runs.
  - apiGroups: [apps]
    resources: [statefulsets, deployments, replicasets]
    verbs: [list]
  - apiGroups: [batch]
    resources: [jobs, cronjobs]
    verbs: [list]
  # What these requests need beyond their own objects is in the ClusterRole cairn-undo.
  - apiGroups: [cairn.storage]
    resources: [volumereverts, volumeundeletes, volumeundeletes/status, workloadrollbacks, workloadrollbacks/status]
    verbs: [get, list, watch, patch]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterrolebindings]
    resourceNames: [cairn-undo-temporary]
    verbs: [get, delete]
  {{- if (.Values.quotas).enforceClasses }}
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, volumeattributesclasses]
    verbs: [list]
  {{- end }}
  {{- if (.Values.backups).enabled }}
  - apiGroups: [cairn.storage]
    resources: [backuptargets, backupschedules]
    verbs: [list]
  {{- end }}
  {{- if (.Values.branches).enabled }}
  - apiGroups: [cairn.storage]
    resources: [volumebranches, volumegrants, backups]
    verbs: [get, list, watch]
  - apiGroups: [cairn.storage]
    resources: [volumebranches/status, volumegrants/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [create]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get]
  {{- end }}
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-operator
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
---
# Users who may edit a namespace may also schedule snapshots and revert PVCs there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-snapshot-schedules-edit
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [snapshotschedules, volumereverts]
    verbs: [get, list, watch, create, update, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-snapshot-schedules-view
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [snapshotschedules, volumereverts, storagequotas]
    verbs: [get, list, watch]
---
# The kubelets' heartbeat leases.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-operator
  namespace: kube-node-lease
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-operator
  namespace: kube-node-lease
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-operator
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
rules:
  # The diagnosis says when their pods are not ready.
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [cairn-backup, cairn-csi-controller]
    verbs: [get]
  # The engines' joint owners: deleting one of them stops no engine.
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [cairn-operator]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [cairn-wishes]
    verbs: [get]
  - apiGroups: [""]
    resources: [serviceaccounts]
    resourceNames: [cairn-operator]
    verbs: [get]
  # Some clusters require the right to delete an object in order to set its owners.
  - apiGroups: [apps]
    resources: [daemonsets]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
  # The engines' CA, and the certificates that it has issued. RBAC cannot restrict `create` by name.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [cairn-authority, cairn-csi-controller, cairn-viewer, cairn-metrics{{ if include "cairn.changedBlocks" . }}, cairn-snapshot-metadata{{ end }}]
    verbs: [get, patch, delete]
  # The operator of 0.1.0 runs under this role until it is replaced, and issues no certificate unless it may look for this Secret.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [cairn-engines]
    verbs: [get]
  {{- with (.Values.iscsi).secretNames }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: {{ toJson . }}
    verbs: [get]
  {{- end }}
  # An annotation makes the Prometheus Operator read a new token for metrics.
  - apiGroups: [monitoring.coreos.com]
    resources: [servicemonitors]
    resourceNames: [cairn-engines]
    verbs: [patch]
  # An engine gets its certificate as an annotation of its pod.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, watch, create, patch]
  # They keep a node from being drained while volumes need it.
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [list, watch, create, patch, delete]
  # A LimitRange could refuse the engines' default memory request.
  - apiGroups: [""]
    resources: [limitranges]
    verbs: [list]
  # Only events say why there are no pods.
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-operator
  labels:
    {{- include "cairn.labels" $this | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: {{ .Release.Namespace }}}
