# A mounted ext4 grows only where the kernel lets the machine's root reserve resources, which not every virtual machine does: xfs asks for nothing.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: records}
provisioner: csi.cairn.storage
allowVolumeExpansion: true
parameters: {pool: default, replicas: "3", csi.storage.k8s.io/fstype: xfs}
---
# Records of 64 bytes, each made durable before it is told of. At its start a pod reads all that it finds: each must hold its own number.
apiVersion: v1
kind: ConfigMap
metadata: {name: recorder}
data:
  files: |
    file=/data/records
    touch $file || { echo "error: cannot write at start"; sleep 1; exit 1; }
    n=$(($(stat -c %s $file) / 64))
    truncate -s $((n * 64)) $file
    bad=$(awk '$1 + 0 != NR { print NR; exit }' $file)
    [ -z "$bad" ] || n=$((bad - 1))
    echo "holds $n $(cat /proc/sys/kernel/random/uuid)"
    while :; do
      n=$((n + 1))
      printf '%-20d %-42s\n' $n $RANDOM-$RANDOM-$RANDOM-$RANDOM-$RANDOM > /tmp/record
      read began _ < /proc/uptime
      dd if=/tmp/record of=$file bs=64 seek=$((n - 1)) conv=notrunc,fsync 2> /tmp/said || { echo "error: record $n: $(cat /tmp/said)"; sleep 1; exit 1; }
      read ended _ < /proc/uptime
      echo "wrote $n $began $ended"
      usleep 100000
    done
  blocks: |
    device=/dev/disk
    n=$(dd if=$device bs=4096 count=256 2> /tmp/said | tr -d '\0' | awk '$1 + 0 > n { n = $1 + 0 } END { print n + 0 }')
    echo "holds $n $(cat /proc/sys/kernel/random/uuid)"
    while :; do
      n=$((n + 1))
      place=$((n % 256))
      printf '%-20d %-4074s\n' $n x > /tmp/block
      read began _ < /proc/uptime
      dd if=/tmp/block of=$device bs=4096 seek=$place conv=notrunc,fsync 2> /tmp/said || { echo "error: block $n: $(cat /tmp/said)"; sleep 1; exit 1; }
      dd if=$device bs=4096 skip=$place count=1 iflag=direct 2> /tmp/said | cmp -s - /tmp/block || { echo "error: block $n reads as something else"; sleep 1; exit 1; }
      read ended _ < /proc/uptime
      echo "wrote $n $began $ended"
      usleep 100000
    done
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
