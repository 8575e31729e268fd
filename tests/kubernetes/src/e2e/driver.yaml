# What Kubernetes' suite for storage drivers is told of this one. It ignores words that it does not know.
StorageClass: {FromExistingClassName: CLASS}
SnapshotClass: {FromExistingClassName: cairn}
GroupSnapshotClass: {FromExistingClassName: cairn}
VolumeAttributesClass: {FromExistingClassName: cairn-suite}
InlineVolumes:
  - Attributes: {size: 1Gi}
DriverInfo:
  Name: csi.cairn.storage
  SupportedSizeRange: {Min: 1Gi}
  SupportedFsType: {"": {}, ext4: {}, xfs: {}}
  SupportedMountOption: {noatime: {}}
  RequiredAccessModes: [MODES]
  TopologyKeys: [KEYS]
  StressTestOptions: {NumPods: 6, NumRestarts: 3}
  VolumeSnapshotStressTestOptions: {NumPods: 4, NumSnapshots: 3}
  VolumeGroupSnapshotStressTestOptions: {NumPods: 3, NumSnapshots: 3}
  VolumeModifyStressTestOptions: {NumPods: 4}
  Capabilities:
    persistence: true
    capacity: true
    volumeLimits: true
    block: true
    fsGroup: true
    exec: true
    RWX: SHARED
    multipods: true
    capReadOnlyMany: true
    topology: LOCAL
    readWriteOncePod: true
    multiplePVsSameID: true
    pvcDataSource: true
    snapshotDataSource: true
    groupSnapshot: true
    controllerExpansion: true
    nodeExpansion: true
