#!/usr/bin/env bash
# A sequence that `cargo xtask lifecycle` has found. It exits with 0 if Cairn does the right thing, and with 1 if not.
# It needs jq, qemu-io and nbdcopy, and takes the programs from $CAIRN_BIN_DIR or target/debug.
set -u
bin=$(realpath "${CAIRN_BIN_DIR:-target/debug}")
work=$(mktemp -d)
declare -A pids
trap 'kill -KILL "${pids[@]}" 2>/dev/null; wait 2>/dev/null; rm -rf "$work"' EXIT
cd "$work" || exit 2
base=$((21000 + RANDOM % 200 * 50))
declare -A engines=([east]="0 1 2 3" [west]=4)
names=(a b c d a)
(umask 077 && echo "main 1 $(printf 'a1%.0s' {1..32})" >keys)

addresses() { for i in ${engines[$1]}; do printf '127.0.0.1:%s,' $((base + 10 * i)); done | sed 's/,$//'; }
quiet() { CAIRN_CONFIG=$work/$1.toml "$bin/cairn" --engine "$(addresses "$1")" "${@:2}" </dev/null; }
at() { echo "+ $*" && quiet "$@"; status=$?; }
declare -A gateway=([east]=0 [west]=4)
uri() { echo "nbd://127.0.0.1:$((base + 10 * ${gateway[$1]} + 2))/$2"; }
start() { for i in "$@"; do "$bin/cairn-engine" --config "$i.toml" >>"$i.log" 2>&1 & pids[$i]=$!; done; }
stop() { for i in "$@"; do kill -KILL "${pids[$i]}" && wait "${pids[$i]}"; done 2>/dev/null; }
await() { for _ in {1..300}; do "$@" >/dev/null 2>&1 && return; sleep 0.2; done; }
is_settled() {
    quiet "$1" volume list -o json | jq -en 'input | all(.volumes[]; .health == "healthy" and .state == "ready"
        and (.iscsi_target != null or (.attached_to // "" | length) != 1))'
}
settle() { await is_settled "$1"; }
restart() { stop ${engines[$1]}; start ${engines[$1]}; settle "$1"; }
leave() { absent=$1 && gateway[east]=$((absent == 0)) && kill "${pids[$1]}" && wait "${pids[$1]}"; }
return_first() { # COMMAND...: the absent engine starts before the others, and is used at once
    local others=${engines[east]/$absent/}
    stop $others; start "$absent"; gateway[east]=$absent
    await quiet east node list
    ("$@"; exit "${status:-0}") &
    local client=$!
    sleep 3; start $others; wait $client; status=$?
    gateway[east]=0 absent= && settle east
}
read_all() { for name; do (timeout 60 nbdcopy "$(uri east "$name,access=read")" "first.$name" || rm -f "first.$name") & done 2>/dev/null; wait; }
briefly() { timeout -s KILL "$1" env CAIRN_CONFIG="$work/$2.toml" "$bin/cairn" --engine "$(addresses "$2")" "${@:3}"; }
interrupt() { briefly "$2" "$1" "${@:3}"; restart "$1"; }
stall() {
    cp -a vault/packs packs && find vault/packs -type f -delete -exec mkfifo {} +
    briefly 5 "$@"
    rm -r vault/packs && mv packs vault/packs
}
add_target() { quiet "$1" backup target add vault dir "$work/vault" --recovery-key-file vault.key --allow-local-sleep >/dev/null; }
delete_others() { # SITE VOLUME
    for name in $(shown "$1" "snapshot list $2" '.snapshots[].name | select(test("^s[0-9]$") | not)' | tr -d '"'); do
        quiet "$1" snapshot delete "$2@$name" --now
    done
}
io() { echo "+ $*" && timeout 20 qemu-io -f raw -c "$3" "$(uri "$1" "$2")"; status=$?; [ -n "${absent:-}" ] && sleep 1 || settle "$1"; }
write() { # SITE VOLUME KIND NUMBER BLOCK
    for block in "$5" $(($5 + 1)); do yes "$3 $4 $block" | head -c 4096; done >data
    io "$1" "$2" "write -s data $(($5 * 4096)) 8192"
}
describe() { # FILE
    printf '%s blocks' $(($(stat -c %s "$1") / 4096))
    for ((block = 0; block < $(stat -c %s "$1") / 4096; block++)); do
        read -r _ number _ < <(dd if="$1" bs=4096 skip=$block count=1 status=none | tr -d '\0') && printf ' %s' "$block:$number"
    done
}
content() { rm -f image && timeout 20 nbdcopy "$(uri "$1" "$2,access=read")" image && describe image; }
shown() { quiet "$1" $2 -o json | jq -c "$3"; }
expect() { [ "$1" = "$2" ] && echo "right: $2" || { echo "wrong: '$2' instead of '$1'" && exit 1; }; }

for i in 0 1 2 3 4; do
    port=$((base + 10 * i))
    cat >"$i.toml" <<END
name = "${names[$i]}"
data_dir = "$work/$i.d"
control.listen = "127.0.0.1:$port"
data.listen = "127.0.0.1:$((port + 1))"
nbd.listen = "127.0.0.1:$((port + 2))"
iscsi.listen = "127.0.0.1:$((port + 3))"
encryption.file.path = "$work/keys"
disk = [{ path = "$work/$i.disk", memory = "16MiB" }]
END
    "$bin/cairn" disk format "$i.disk" --size 128MiB --no-zero >/dev/null && start $i || exit 2
done
mkdir vault
for site in east west; do
    await quiet $site cluster init
    add_target $site || exit 2
done

