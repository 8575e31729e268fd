# Records of 64 bytes, each made durable before it is told of. At its start a pod reads all that it finds: each must hold its own number.
# A block device keeps the last 256.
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
      usleep ${PAUSE_US:-100000}
    done
  blocks: |
    device=/dev/disk
    n=$(dd if=$device bs=4096 count=256 2> /tmp/said | tr -d '\0' | awk '
      { seen[$1 + 0]; if ($1 + 0 > n) n = $1 + 0 }
      END { for (k = n > 255 ? n - 255 : 1; k in seen; k++); print k - 1 }')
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
      usleep ${PAUSE_US:-100000}
    done
