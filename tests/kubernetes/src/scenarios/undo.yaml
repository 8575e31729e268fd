apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: cairn-undo}
provisioner: csi.cairn.storage
parameters: {recoveryPoints: "true", binRetention: 7d}
mountOptions: [noatime]
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  replicas: 2
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: db
          image: busybox:stable
          env: [{name: VERSION, value: a}]
          command: [sh, -c, "printf $VERSION >>/data/starts; sync -f /data; exec sleep 9999"]
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: cairn-undo, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: web, namespace: shop}
spec: {storageClassName: cairn-undo, accessModes: [ReadWriteOnce], resources: {requests: {storage: 50M}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: busybox:stable
          env: [{name: VERSION, value: a}]
          command: [sh, -c, "printf $VERSION >>/data/starts; sync -f /data; exec sleep 9999"]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: web}}]
