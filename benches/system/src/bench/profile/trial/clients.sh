# The trial's clients, in mount and PID namespaces of their own. $1 is the kubelet's directory, $2 where PostgreSQL is
# unpacked, $3 the bytes of one copy, and $4 "init", "load" or "check". The load runs until out/stop exists.
set -euo pipefail
cd "$1"
exec >>out/log 2>&1
# PostgreSQL's user may not be allowed to enter the directories above these.
mkdir -p root
mount --bind "$2" root
mount --rbind . /mnt
cd /mnt
bytes=$3
bin=$(echo /mnt/root/usr/lib/postgresql/*/bin)
export PGDATA=/mnt/staging/db/data PGHOST=/mnt/out PGUSER=nobody PGDATABASE=postgres
pg() { setpriv --reuid 65534 --regid 65534 --clear-groups "$bin/$1" "${@:2}"; }
start() { pg pg_ctl -s -t 600 -l out/postgres.log -o "-k $PGHOST -h ''" start; }

# Each copy begins at another block of the source, which is its name. So old data cannot pass for new.
compare() { dd if="$1" iflag=direct bs=4M status=none | cmp -n "$bytes" -i "0:$((${1##*/} * 4096))" - out/source; }

# Two of these take the even and the odd names. Each keeps two files, and compares a file before it deletes it.
copy() {
    for ((name = $1; ; name += 2)); do
        [ ! -e out/stop ] || return 0
        began=${EPOCHREALTIME/./}
        dd if=out/source of=staging/files/$name iflag=skip_bytes,count_bytes skip=$((name * 4096)) count="$bytes" \
            bs=1M conv=fsync status=none
        ended=$EPOCHREALTIME
        echo "$1 $name $((${ended/./} - began)) 0 ${ended/./ }" >>out/copies # in the format of pgbench's log
        if ((name >= 4)); then
            compare staging/files/$((name - 4))
            rm staging/files/$((name - 4))
        fi
    done
}

case $4 in
init)
    chmod 755 . staging
    chown 65534:65534 out staging/db
    pg initdb --data-checksums --no-sync --auth=trust
    sync -f staging/db
    start
    pg pgbench -q -i -s 5
    ;;
load)
    start
    "$bin/pgbench" -n -c 4 -T 86400 --log --log-prefix=out/transactions &
    pgbench=$!
    copy 0 &
    even=$!
    copy 1 &
    odd=$!
    touch out/started
    until [ -e out/stop ]; do sleep 0.2; done
    kill -ALRM $pgbench # as if its time were over
    for client in $pgbench $even $odd; do wait $client; done
    mv out/transactions.* out/transactions
    ;;
check)
    for file in staging/files/[0-9]*; do compare "$file"; done
    pg pg_checksums --check
    start
    pg pg_amcheck --install-missing --heapallindexed
    # Each transaction adds one row to the history, and the same amount to four tables.
    found=$(pg psql -Atc "select (select count(*) from pgbench_history), count(distinct sum) from (
        select sum(abalance) from pgbench_accounts union all select sum(tbalance) from pgbench_tellers union all
        select sum(bbalance) from pgbench_branches union all select sum(delta) from pgbench_history) sums")
    expected="$(wc -l <out/transactions)|1"
    echo "transactions and distinct balances: $found, expected $expected"
    [ "$found" = "$expected" ]
    if grep -E 'ERROR|PANIC' out/postgres.log; then exit 1; fi
    ;;
esac
pg pg_ctl -s -t 600 stop
