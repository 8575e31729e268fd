apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: files, namespace: shop}
spec: {storageClassName: cairn, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: blocks, namespace: shop}
spec: {storageClassName: cairn, volumeMode: Block, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
# It writes nothing by itself, so what it holds after a restore has come from the backup.
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop, namespace: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: shop
          image: busybox:stable
          command: [sleep, "1000000"]
          volumeMounts: [{name: files, mountPath: /data}]
          volumeDevices: [{name: blocks, devicePath: /dev/disk}]
      volumes:
        - {name: files, persistentVolumeClaim: {claimName: files}}
        - {name: blocks, persistentVolumeClaim: {claimName: blocks}}
