# A pod whose two PVCs match only at one instant: each number is durable in `wal` before it is written to `data`.
apiVersion: v1
kind: Pod
metadata: {name: db}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: db
      image: busybox:stable
      command:
        - sh
        - -ec
        - for n in $(seq 999999); do for own in wal data; do echo $n >>/$own/numbers; sync /$own/numbers; done; sleep 0.05; done
      volumeMounts: [{name: data, mountPath: /data}, {name: wal, mountPath: /wal}]
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data}}
    - {name: wal, persistentVolumeClaim: {claimName: wal}}
