# A pod that writes one recognisable block to a volume with one replica.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: alone}
provisioner: csi.cairn.storage
parameters: {replicas: "1"}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: rotting}
spec: {storageClassName: alone, accessModes: [ReadWriteOnce], volumeMode: Block, resources: {requests: {storage: 16Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: rotting}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: writer
      image: busybox:stable
      command: [sleep, "86400"]
      volumeDevices: [{name: data, devicePath: /dev/disk}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: rotting}}]
