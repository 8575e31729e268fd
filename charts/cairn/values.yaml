# All values of the chart, as printed by `helm show values`. Unknown values are rejected.

image:
  # One image contains all components, including the CSI sidecars. `localhost` is not a registry: build the image with
  # `cargo xtask image`, and load it on each node.
  repository: localhost/cairn
  # The default is the chart's appVersion. A released chart then also pins the image's digest.
  tag: ""
  # Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
# Names of image pull Secrets in the release's namespace.
imagePullSecrets: []

# Settings for the chart's pods: nodeSelector, tolerations, affinity, priorityClassName, labels, annotations,
# serviceAccountAnnotations and env. A component's own `pod` adds to these maps, and replaces these lists. Node plugins
# take no placement or priority from here, the preflight Job only labels and annotations, and engines only
# serviceAccountAnnotations: theirs are in `cluster.spec.engine`.
pod: {}

# The kubelet's root directory. k3s: /var/lib/kubelet; k0s: /var/lib/k0s/kubelet; microk8s:
# /var/snap/microk8s/common/var/lib/kubelet.
kubeletDir: /var/lib/kubelet

# Run `cairn preflight` on every node first, and install nothing if a check fails. The results are kept for an hour:
#   kubectl logs -n cairn-system -l job-name=cairn-preflight --prefix --tail=-1
preflight:
  enabled: false

# The default StorageCluster. It is created once, keeps manual changes, and remains after `helm uninstall`.
cluster:
  create: true
  # Any field of its spec, such as `members: 1` for a single node, or `resources: {requests: {memory: 8Gi}}` for large
  # disks (`kubectl explain storagecluster.spec`).
  spec: {}

sharedFilesystems:
  # Serve ReadWriteMany filesystems over NFS. The node plugins then use the host's network (ports 7411 and 7413) and
  # their engine's certificate. Do not disable it while a pod uses one.
  enabled: false
  # The node plugins' image, with NFS-Ganesha. The default is `image`, with -nfs appended to its tag.
  image: ""

iscsi:
  # The Secrets with CHAP credentials that Volumes name. The operator may read only these.
  secretNames: []

# StoragePools to create, each with a name and a spec. Without a pool, no disk is touched. In this example, one pool
# allocates a file on every node, and the other claims every empty disk:
#   pools:
#     - name: default
#       spec: {directory: {size: 10Gi}}
#     - name: disks
#       spec: {claim: true}
pools: []

# The parameters of a StorageClass are immutable: to change them, use a new name. Helm replaces this list as a whole, so
# `--set 'storageClasses[0].parameters.replicas=1'` also needs `storageClasses[0].name`.
storageClasses:
  - name: cairn
    # Whether this is the default StorageClass, for PVCs that name none.
    default: false
    # Delete removes a volume with its PVC; Retain keeps it.
    reclaimPolicy: Delete
    # WaitForFirstConsumer puts one replica on the node of the volume's first pod.
    volumeBindingMode: Immediate
    # See docs/kubernetes/storage-classes.md for all parameters.
    parameters:
      pool: default
      replicas: "3"
      csi.storage.k8s.io/fstype: ext4

csi:
  # Whether Kubernetes creates VolumeAttachment objects. They delay a pod's start by a few seconds. This can only be
  # changed after `helm uninstall`.
  attachRequired: false
  # Allow CSI ephemeral inline volumes, which are deleted with their pod. Only a StorageQuota counts them. Generic
  # ephemeral volumes work without this. It can only be changed after `helm uninstall`.
  inlineVolumes: false
  # Maximum number of attached volumes per node, which the scheduler also respects; 0 for no limit.
  volumesPerNode: 0
  # Lets a class's allowedTopologies name zones, which all replicas then stay in. Every node needs the label
  # topology.kubernetes.io/zone: without it, its plugin does not register.
  zoneTopology: false
  # Storage capacity tracking: publish each class's free space per node to the scheduler. With late binding and strict
  # locality, this keeps pods off full nodes. In return, pods with a new class wait until its capacity is published, and
  # a pool's expansion is seen half a minute later.
  storageCapacity: false
  # The block device type: nbd, ublk or fuse. If empty, the best that the kernel supports is used.
  device: ""
  # Interval between trims of each mounted filesystem, which return the space of deleted files to the pool; 0 disables
  # trimming.
  trimIntervalSeconds: 86400
  # Freeze mounted filesystems while their snapshots and backups are taken.
  freeze: true
  # The CSI controller Deployment: its number of pods, and the resource requests and limits of its driver.
  controller:
    replicas: 2
    resources: {}
    # As the top-level `pod`, for this component.
    pod: {}
  # The CSI node DaemonSet: the resource requests and limits of its driver.
  node:
    resources: {}
    # As the top-level `pod`, for this component.
    pod: {}

# The sidecar and the classes for VolumeSnapshots and VolumeGroupSnapshots. They need the snapshot CRDs and a snapshot
# controller, which k3s, k0s and Talos lack. If you install those yourself later, run `helm upgrade`.
snapshots:
  enabled: true
  # Kubernetes' snapshot controller with its CRDs, for a cluster that has neither (docs/kubernetes/snapshots.md).
  controller:
    enabled: false
    resources:
      requests: {cpu: 10m, memory: 32Mi}
    # As the top-level `pod`, for this component.
    pod: {}

# The backup worker, which runs BackupTargets and BackupSchedules (docs/kubernetes/backups.md).
backups:
  enabled: true
  # The Secrets in the release's namespace that targets may use. The worker cannot read any others.
  secrets: [cairn-backup]
  # For directory targets: a volume that all nodes share, mounted at /backups, such as {nfs: {server: nas, path:
  # /cairn}}.
  volume: {}
  # A ConfigMap in the release's namespace with additional CA certificates, for S3 servers with a private CA.
  authorities: ""
  # The number of concurrent jobs, each for a different namespace. With 1, a slow backup delays all others.
  jobs: 2
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    # 256 MiB for each job, for restores, and for a `cairn backup` that you run in the pod.
    limits: {memory: 1Gi}
  # As the top-level `pod`, for this component.
  pod: {}

# Commands that pods declare, to run before and after scheduled snapshots and backups (docs/kubernetes/hooks.md).
hooks:
  # The existing namespaces in whose pods the operator and the backup pod may run commands.
  namespaces: []
  # The total timeout for all hooks in one run of a schedule.
  deadline: 10m

quotas:
  # Enforces the `classes` of StorageQuotas with a ValidatingAdmissionPolicy (docs/operations/quotas.md).
  enforceClasses: false
  # Prevents users with full access to a namespace from changing its StorageQuotas, and its VolumeCopies, which no
  # quota limits.
  protect: false

usage:
  # Up to four label keys of PVCs, for `cairn usage --by label:KEY` (docs/operations/usage.md).
  labels: []

scheduling:
  # New pods prefer the nodes with replicas of their volumes. The operator's webhook adds this, and fails open.
  preferReplicaNodes: false

# Clones and restores across namespaces (docs/kubernetes/branch.md). The operator may then create PVCs.
branches:
  enabled: false

# Lets the administrators of a namespace roll back and undelete there (docs/operations/revert.md). The operator may then always edit
# workloads, and create and delete PVCs and PersistentVolumes.
undo:
  enabled: false

# Asynchronous replication to a standby cluster (docs/operations/copies.md). The backup pod may then create
# PersistentVolumes and PVCs.
copies:
  enabled: false
  # Lets users with rights in only one namespace change its VolumeCopies, unless `quotas.protect` is set. They can then
  # get the data that a namespace of the same name copies to the same target from another cluster.
  allowTenants: false

# Scraping, alerts and Grafana dashboards, if the Prometheus Operator's CRDs are installed
# (docs/operations/monitoring.md).
monitoring:
  enabled: true
  # Labels for the monitors and rules. Many Prometheus installations select only those with their own `release` label.
  labels: {}
  # A ConfigMap with the label `grafana_dashboard`, which Grafana's sidecar loads.
  dashboards: true
  # The URL at which you publish docs/runbooks.md. Each alert then links to its heading there.
  runbookUrl: ""
  # Alert thresholds for the age of a PVC's newest backup, and of its newest verified one. The defaults suit nightly
  # schedules.
  maxAge: {backupHours: 48, verifiedHours: 216}

# A read-only web dashboard, for those who may read logs and port-forward in this namespace. Its log has the link:
#   kubectl -n cairn-system logs deployment/cairn-dashboard --tail=1
#   kubectl -n cairn-system port-forward deployment/cairn-dashboard 7480
dashboard:
  enabled: false
  # Whether a browser needs that link. Without it, every user of a machine that forwards the port sees all pages.
  signIn: true
  # The cluster's display name. Empty for "cairn" and the beginning of the cluster's id.
  name: ""
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 256Mi}
  # As the top-level `pod`, for this component.
  pod: {}

# NetworkPolicies that let only metrics, the webhook and changed block tracking reach the chart's pods, and allow all
# egress. Engines use the host's network, to which no policy applies.
networkPolicies:
  enabled: false
  # The NetworkPolicy peers that may scrape metrics; anyone if empty.
  metricsFrom: []

# The OpenTelemetry collector to which the CSI driver and the engines send traces of API calls, such as
# http://collector.monitoring:4317. Tracing is off if this is empty.
tracing:
  endpoint: ""

operator:
  # Two replicas, so that one takes over when the other's node fails.
  replicas: 2
  # Move a volume to the bin when it has had no PersistentVolume for this long, such as 7d. Empty for never.
  orphansToBinAfter: ""
  # The log level: error, warn, info, debug or trace.
  logLevel: info
  resources:
    requests: {cpu: 20m, memory: 32Mi}
  # As the top-level `pod`, for this component.
  pod: {}

# Cairn's CRDs. `helm uninstall` keeps them and all their objects.
crds:
  install: true
