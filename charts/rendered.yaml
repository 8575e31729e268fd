---
# Source: cairn/templates/operator/engines.yaml
# Some clusters allow critical pods only in namespaces with a quota for them.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: cairn-critical-pods
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: engine
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  hard: {pods: 1M}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
---
# Source: cairn/templates/backups/account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
---
# Source: cairn/templates/csi/account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
---
# Source: cairn/templates/operator/account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
---
# Source: cairn/templates/operator/engines.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-engine
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: engine
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
automountServiceAccountToken: false
---
# Source: cairn/templates/operator/engines.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: cairn-csi-node
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
automountServiceAccountToken: false
---
# Source: cairn/templates/backups/deployment.yaml
# The pod below fills it: each target with its credentials and its key.
apiVersion: v1
kind: Secret
metadata:
  name: cairn-backup-targets
  annotations:
    # It may hold the last key to a repository.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
---
# Source: cairn/templates/operator/deployment.yaml
# The objects that the operator makes when it starts. They are not part of the release, so that they outlive it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: cairn-wishes
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
data:
  wishes.json: "[{\"apiVersion\":\"cairn.storage/v1alpha1\",\"kind\":\"StorageCluster\",\"metadata\":{\"name\":\"cairn\"},\"spec\":{}}]"
---
# Source: cairn/templates/classes/storage.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: cairn
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
provisioner: csi.cairn.storage
reclaimPolicy: Delete
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters:
  csi.storage.k8s.io/fstype: "ext4"
  pool: "default"
  replicas: "3"
---
# Source: cairn/templates/backups/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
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
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: cairn/templates/csi/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses, csinodes, volumeattachments, volumeattributesclasses]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, update, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents, volumesnapshotcontents/status]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents, volumegroupsnapshotcontents/status]
    verbs: [get, list, watch, update, patch]
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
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
  - apiGroups: [cairn.storage]
    resources: [backuptargets, backupschedules]
    verbs: [list]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: cairn/templates/operator/account.yaml
# Users who may edit a namespace may also schedule snapshots and revert PVCs there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-snapshot-schedules-edit
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [snapshotschedules, volumereverts]
    verbs: [get, list, watch, create, update, patch, delete]
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-snapshot-schedules-view
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [cairn.storage]
    resources: [snapshotschedules, volumereverts, storagequotas]
    verbs: [get, list, watch]
---
# Source: cairn/templates/operator/undo.yaml
# Unless undo.enabled is set, nobody has this role until an administrator's `kubectl cairn` binds it for one request.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cairn-undo
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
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
---
# Source: cairn/templates/backups/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-backup}
subjects:
  - {kind: ServiceAccount, name: cairn-backup, namespace: cairn-system}
---
# Source: cairn/templates/csi/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-csi-controller}
subjects:
  - {kind: ServiceAccount, name: cairn-csi-controller, namespace: cairn-system}
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: cairn-system}
---
# Source: cairn/templates/backups/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: ["cairn-backup","cairn-backup-targets"]
    verbs: [get, patch]
---
# Source: cairn/templates/csi/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, update, patch, delete]
---
# Source: cairn/templates/operator/account.yaml
# The kubelets' heartbeat leases.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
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
    resourceNames: [cairn-authority, cairn-csi-controller, cairn-viewer, cairn-metrics]
    verbs: [get, patch, delete]
  # The operator of 0.1.0 runs under this role until it is replaced, and issues no certificate unless it may look for this Secret.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [cairn-engines]
    verbs: [get]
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
# Source: cairn/templates/backups/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-backup}
subjects:
  - {kind: ServiceAccount, name: cairn-backup, namespace: cairn-system}
---
# Source: cairn/templates/csi/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-csi-controller}
subjects:
  - {kind: ServiceAccount, name: cairn-csi-controller, namespace: cairn-system}
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: cairn-system}
---
# Source: cairn/templates/operator/account.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: cairn-operator}
subjects:
  - {kind: ServiceAccount, name: cairn-operator, namespace: cairn-system}
---
# Source: cairn/templates/csi/node.yaml
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: cairn-csi-node
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
      app.kubernetes.io/component: csi-node
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-node
        app.kubernetes.io/instance: cairn
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: cairn
        app.kubernetes.io/version: 0.2.0
    spec:
      # Some clusters allow privileged pods to certain accounts only.
      serviceAccountName: cairn-csi-node
      # It asks the kubelet and the engine of its node, never the Kubernetes API.
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: "system-node-critical"
      
      # It is of no use without an engine. The operator labels the nodes that have one.
      nodeSelector: {kubernetes.io/os: linux, cairn.storage/engine: "true"}
      # Volumes have to be unmounted on every node that has some, whatever is wrong with it.
      tolerations:
        - operator: Exists
      # What serves a mounted volume has to outlive this pod.
      hostPID: true
      containers:
        - name: driver
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/cairn-csi
            - node
            - --kubelet-dir=/var/lib/kubelet
          env:
            - {name: CAIRN_NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: CAIRN_TRIM_INTERVAL_S, value: "86400"}
          # Mounts that the kubelet sees can only be made by a privileged container.
          securityContext: {privileged: true}
          # A wrong kubeletDir, or a kernel without a way to make devices, is its last line, and shown by `kubectl describe`.
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: health, containerPort: 7411}
          livenessProbe: {httpGet: {path: /healthz, port: health}, periodSeconds: 10, timeoutSeconds: 3}
          readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 5, timeoutSeconds: 3}
          resources:
            {}
          volumeMounts:
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: dev, mountPath: /dev}
            - {name: sockets, mountPath: /run/cairn}
      volumes:
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        - name: dev
          hostPath: {path: /dev, type: Directory}
        - name: sockets
          hostPath: {path: /run/cairn, type: DirectoryOrCreate}
---
# Source: cairn/templates/backups/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-backup
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: backup
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
      app.kubernetes.io/component: backup
  template:
    metadata:
      labels:
        app.kubernetes.io/component: backup
        app.kubernetes.io/instance: cairn
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: cairn
        app.kubernetes.io/version: 0.2.0
    spec:
      serviceAccountName: cairn-backup
      
      nodeSelector: {"kubernetes.io/os":"linux"}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: backup
                  app.kubernetes.io/name: cairn
              topologyKey: kubernetes.io/hostname
            weight: 100
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      securityContext: {fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch}
      containers:
        - name: backup
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command: [/usr/local/bin/cairn-operator, backups]
          env:
            - {name: CAIRN_BACKUP_JOBS, value: "2"}
            - {name: CAIRN_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CAIRN_CONFIG, value: /run/cairn-backup/config.toml}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: metrics, containerPort: 7413}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 5, initialDelaySeconds: 20}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 10m
              memory: 32Mi
          volumeMounts:
            - {name: config, mountPath: /run/cairn-backup}
            - {name: identity, mountPath: /etc/cairn-tls, readOnly: true}
            - {name: metrics-token, mountPath: /etc/cairn-metrics, readOnly: true}
      volumes:
        # The operator creates it.
        - name: metrics-token
          secret: {secretName: cairn-metrics, optional: true}
        - name: config
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # It asks engines for the same as the CSI controller does.
        - name: identity
          secret: {secretName: cairn-csi-controller, defaultMode: 0440}
---
# Source: cairn/templates/csi/controller.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-csi-controller
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
      app.kubernetes.io/component: csi-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-controller
        app.kubernetes.io/instance: cairn
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: cairn
        app.kubernetes.io/version: 0.2.0
    spec:
      serviceAccountName: cairn-csi-controller
      
      priorityClassName: "system-cluster-critical"
      nodeSelector: {"kubernetes.io/os":"linux"}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: csi-controller
                  app.kubernetes.io/name: cairn
              topologyKey: kubernetes.io/hostname
            weight: 100
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
      securityContext: {fsGroup: 65532}
      containers:
        - name: driver
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/cairn-csi
            - controller
            - --endpoint=/csi/csi.sock
          env:
            - {name: CAIRN_ENGINE, value: "cairn-engines:7400"}
            - {name: CAIRN_IDENTITY, value: /etc/cairn-tls}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: health, containerPort: 7410}
          livenessProbe: {httpGet: {path: /healthz, port: 7410}, periodSeconds: 10, timeoutSeconds: 3}
          readinessProbe: {httpGet: {path: /readyz, port: 7410}, periodSeconds: 5, timeoutSeconds: 3}
          resources:
            {}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: identity, mountPath: /etc/cairn-tls, readOnly: true}
            - {name: targets, mountPath: /etc/cairn-backup-targets, readOnly: true}
        - name: csi-provisioner
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/csi-provisioner
            - --csi-address=/csi/csi.sock
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --leader-election
            - --leader-election-namespace=$(NAMESPACE)
            # No failover waits for this one, and it exits if a slow API server misses the deadline.
            - --leader-election-lease-duration=15s
            - --leader-election-renew-deadline=12s
            - --leader-election-retry-period=1s
            - --http-endpoint=:7421
            - --extra-create-metadata
            - --default-fstype=ext4
            - --immediate-topology=false
            - --timeout=60s
            - --retry-interval-max=30s
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          # It answers only once the driver has reached the engines. Restarts meanwhile would add up to five minutes of back-off.
          startupProbe: {httpGet: {path: /healthz/leader-election, port: 7421}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /healthz/leader-election, port: 7421}, periodSeconds: 20, timeoutSeconds: 5}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: csi-resizer
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - /usr/local/bin/csi-resizer
            - --csi-address=/csi/csi.sock
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --leader-election
            - --leader-election-namespace=$(NAMESPACE)
            # No failover waits for this one, and it exits if a slow API server misses the deadline.
            - --leader-election-lease-duration=15s
            - --leader-election-renew-deadline=12s
            - --leader-election-retry-period=1s
            - --http-endpoint=:7422
            - --handle-volume-inuse-error=false
            - --timeout=60s
          env:
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          # It answers only once the driver has reached the engines. Restarts meanwhile would add up to five minutes of back-off.
          startupProbe: {httpGet: {path: /healthz/leader-election, port: 7422}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 43200}
          livenessProbe: {httpGet: {path: /healthz/leader-election, port: 7422}, periodSeconds: 20, timeoutSeconds: 5}
          volumeMounts:
            - {name: socket, mountPath: /csi}
      volumes:
        - name: socket
          emptyDir: {}
        # Made by the operator.
        - name: identity
          secret: {secretName: cairn-csi-controller, defaultMode: 0440}
        - name: targets
          secret: {secretName: cairn-backup-targets, optional: true, defaultMode: 0440}
---
# Source: cairn/templates/operator/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-operator
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: cairn
      app.kubernetes.io/component: operator
  template:
    metadata:
      # The annotation restarts the operator when the default objects change.
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/instance: cairn
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: cairn
        app.kubernetes.io/version: 0.2.0
      annotations:
        cairn.storage/wishes: c79aa848bc32a93e
    spec:
      serviceAccountName: cairn-operator
      
      priorityClassName: "system-cluster-critical"
      nodeSelector: {"kubernetes.io/os":"linux"}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: operator
                  app.kubernetes.io/name: cairn
              topologyKey: kubernetes.io/hostname
            weight: 100
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5}
        - {key: cairn.storage/fenced, operator: Exists, effect: NoSchedule}
      containers:
        - name: operator
          image: localhost/cairn:0.2.0
          imagePullPolicy: IfNotPresent
          command: [/usr/local/bin/cairn-operator, run]
          env:
            - {name: CAIRN_BACKUP_HOURS_MAX, value: "48"}
            - {name: CAIRN_VERIFIED_HOURS_MAX, value: "216"}
            - {name: CAIRN_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: CAIRN_POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: CAIRN_DEPLOYMENT, value: cairn-operator}
            - {name: CAIRN_IMAGE, value: "localhost/cairn:0.2.0"}
            - {name: CAIRN_WISHES, value: /etc/cairn/wishes.json}
            - {name: RUST_LOG, value: info}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - {name: metrics, containerPort: 7412}
          livenessProbe: {httpGet: {path: /healthz, port: metrics}, periodSeconds: 20, timeoutSeconds: 5, initialDelaySeconds: 20}
          resources:
            requests:
              cpu: 20m
              memory: 32Mi
          volumeMounts:
            - {name: wishes, mountPath: /etc/cairn, readOnly: true}
            - {name: identity, mountPath: /run/cairn-operator}
            - {name: metrics-token, mountPath: /etc/cairn-metrics, readOnly: true}
      volumes:
        # The operator creates it.
        - name: metrics-token
          secret: {secretName: cairn-metrics, optional: true}
        - name: wishes
          configMap: {name: cairn-wishes}
        # Its own certificate, which no other pod has.
        - name: identity
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
---
# Source: cairn/templates/csi/driver.yaml
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.cairn.storage
  annotations:
    # Where `kubectl cairn` looks for pods.
    cairn.storage/namespace: "cairn-system"
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: csi
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  # The engines track attachments, and fence the previous node: no VolumeAttachment can be stuck.
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: File
  # Each volume is a device of its own, so that a pod's SELinux label can be an option of the mount.
  seLinuxMount: true
  storageCapacity: false
  volumeLifecycleModes: [Persistent]
---
# Source: cairn/templates/operator/guards.yaml
# The eviction API ignores the PodDisruptionBudget of a pod that is pending or has ended. The operator deletes such a guard pod once its
# node's drain is approved, so one that exists must not be evicted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-guards
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  paramKind: {apiVersion: v1, kind: Pod}
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: "cairn-system"}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods/eviction]}
  matchConditions:
    - {name: guard, expression: "request.name.startsWith('cairn-guard-')"}
  validations:
    - expression: >-
        params.metadata.name != request.name || has(params.metadata.deletionTimestamp) ||
        !(params.?status.?phase.orValue('Pending') in ['Pending', 'Succeeded', 'Failed'])
      message: >-
        this guard pod is not running, and Cairn has not approved the drain of its node: leave the node cordoned, and repeat
        the drain when its StorageNode has the condition MayLeave
      reason: Forbidden
---
# Source: cairn/templates/operator/mirror-pods.yaml
# Any kubelet can create a mirror pod with any labels and image, and Cairn finds its own pods by their labels.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-mirror-pods
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: "cairn-system"}
    objectSelector:
      matchLabels: {app.kubernetes.io/name: cairn}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods]}
  validations:
    - expression: "!object.metadata.?annotations[?'kubernetes.io/config.mirror'].hasValue()"
      message: a mirror pod cannot have the label app.kubernetes.io/name=cairn in Cairn's namespace
      reason: Forbidden
---
# Source: cairn/templates/operator/pod-status.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: cairn-pod-status
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: "cairn-system"}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status]}
  variables:
    # Such a user can replace the pod's image, and so gains nothing from its status.
    - name: mayPatchPod
      expression: authorizer.group('').resource('pods').namespace(request.namespace).name(request.name).check('patch').allowed()
    # Kubelets that share one identity cannot be told apart.
    - name: isItsKubelet
      expression: >-
        request.userInfo.username.startsWith('system:node:')
        ? request.userInfo.username == 'system:node:' + oldObject.spec.?nodeName.orValue('')
        : 'system:nodes' in request.userInfo.?groups.orValue([])
    - name: reported
      expression: >-
        [object.?status.?hostIP.orValue(''), object.?status.?podIP.orValue('')] +
        object.?status.?podIPs.orValue([]).map(one, one.ip) +
        object.?status.?initContainerStatuses.orValue([]).map(one, one.name + ':' + one.?state.?terminated.?message.orValue(''))
    - name: reportedBefore
      expression: >-
        [oldObject.?status.?hostIP.orValue(''), oldObject.?status.?podIP.orValue('')] +
        oldObject.?status.?podIPs.orValue([]).map(one, one.ip) +
        oldObject.?status.?initContainerStatuses.orValue([]).map(one, one.name + ':' + one.?state.?terminated.?message.orValue(''))
  validations:
    - expression: >-
        variables.isItsKubelet || oldObject.metadata.?labels[?'app.kubernetes.io/name'].orValue('') != 'cairn' ||
        variables.reported == variables.reportedBefore || variables.mayPatchPod
      message: only the kubelet of its node may report the addresses and the certificate request of a Cairn pod
      reason: Forbidden
    - expression: >-
        [object.metadata.?annotations.orValue({}), oldObject.metadata.?annotations.orValue({})].all(keys, keys.all(key,
        !(key.startsWith('cairn.storage/') || key.startsWith('app.kubernetes.io/')) ||
        object.metadata.?annotations[?key] == oldObject.metadata.?annotations[?key])) || variables.mayPatchPod
      message: the annotations that Cairn relies on cannot be changed through a pod's status
      reason: Forbidden
    - expression: >-
        [object.metadata.?labels.orValue({}), oldObject.metadata.?labels.orValue({})].all(keys, keys.all(key,
        !(key.startsWith('cairn.storage/') || key.startsWith('app.kubernetes.io/')) ||
        object.metadata.?labels[?key] == oldObject.metadata.?labels[?key])) || variables.mayPatchPod
      message: the labels that Cairn relies on cannot be changed through a pod's status
      reason: Forbidden
---
# Source: cairn/templates/operator/guards.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-guards
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  policyName: cairn-guards
  validationActions: [Deny]
  paramRef:
    namespace: "cairn-system"
    selector:
      matchLabels: {app.kubernetes.io/name: cairn, app.kubernetes.io/component: guard}
    parameterNotFoundAction: Allow
---
# Source: cairn/templates/operator/mirror-pods.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-mirror-pods
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  policyName: cairn-mirror-pods
  validationActions: [Deny]
---
# Source: cairn/templates/operator/pod-status.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: cairn-pod-status
  labels:
    app.kubernetes.io/name: cairn
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: cairn
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
spec:
  policyName: cairn-pod-status
  validationActions: [Deny]
