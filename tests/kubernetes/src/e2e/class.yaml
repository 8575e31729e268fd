# What the suite makes volumes with, and what it changes them to while pods use them.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters: {csi.storage.k8s.io/fstype: ext4}
---
# The same for specs that let a filesystem grow.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite-growing}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters: {csi.storage.k8s.io/fstype: FILESYSTEM}
---
# Pods run where the data is.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite-local}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters: {csi.storage.k8s.io/fstype: ext4, locality: strict}
---
# Only of classes that bind late does the scheduler want to know how much room there is.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite-late-local}
provisioner: csi.cairn.storage
volumeBindingMode: WaitForFirstConsumer
parameters: {csi.storage.k8s.io/fstype: ext4, locality: strict}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: cairn-suite}
driverName: csi.cairn.storage
parameters: {iops: "4000", bandwidth: 400MiB}
---
# For the specs that ask for ReadWriteMany.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite-shared}
provisioner: csi.cairn.storage
volumeBindingMode: Immediate
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-suite-growing-shared}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
volumeBindingMode: Immediate
parameters: {csi.storage.k8s.io/fstype: FILESYSTEM}
