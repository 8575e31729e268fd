# Runs in mount and PID namespaces of its own. $1 is the volume's URI, $2 where PostgreSQL is unpacked, and $3 the filesystem
# to measure.
mount -t tmpfs none /mnt
mkdir /mnt/nbd /mnt/data /mnt/root
mount --bind "$2" /mnt/root
bin=$(echo /mnt/root/usr/lib/postgresql/*/bin)
cd /mnt
nbdfuse nbd/disk "$1" &
until [ -e nbd/disk ]; do kill -0 $! && sleep 0.1 || exit; done
options=loop
case $3 in
    btrfs) mkfs.btrfs -q -K nbd/disk >&2 && options=loop,compress=zstd:1 ;;
    *) mkfs.ext4 -q nbd/disk ;;
esac
mount -o $options nbd/disk data
chown 65534:65534 data
export PGDATA=/mnt/data/db PGHOST=/mnt PGUSER=nobody PGDATABASE=postgres LC_ALL=C
pg() { setpriv --reuid 65534 --regid 65534 --clear-groups "$bin/$1" "${@:2}"; }
trap 'pg pg_ctl -s -t 600 stop || true; umount data; until umount nbd; do sleep 0.1; done; wait' EXIT
pg initdb --data-checksums >&2
pg pg_ctl -s -t 600 -l /mnt/log -o "-k /mnt -h ''" start
pg pgbench -q -i -s 10 >&2
pg pgbench -c 4 -T 20 | awk '/^tps/ {print $3}'
pg psql -qc checkpoint
sync -f data
df -B1 --output=used data | tail -1
