# A mounted ext4 grows only where the kernel lets the machine's root reserve resources, which not every virtual machine does: xfs asks for nothing.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: records}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
parameters: {pool: default, replicas: "3", csi.storage.k8s.io/fstype: xfs}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: recorder}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  serviceName: recorder
  selector: {matchLabels: {app: recorder}}
  template:
    metadata: {labels: {app: recorder, test: records}}
    spec:
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: recorder}}}
      containers:
        - name: recorder
          image: busybox:stable
          command: [sh, /script/files]
          volumeMounts: [{name: data, mountPath: /data}, {name: script, mountPath: /script}]
      volumes: [{name: script, configMap: {name: recorder}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: records, accessModes: [ReadWriteOnce], resources: {requests: {storage: 320Mi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: blocks}
spec:
  replicas: 1
  serviceName: blocks
  selector: {matchLabels: {app: blocks}}
  template:
    metadata: {labels: {app: blocks, test: records}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: recorder
          image: busybox:stable
          command: [sh, /script/blocks]
          volumeDevices: [{name: data, devicePath: /dev/disk}]
          volumeMounts: [{name: script, mountPath: /script}]
      volumes: [{name: script, configMap: {name: recorder}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: cairn, volumeMode: Block, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
