# Installs the package $1 in a root of its own, in memory, and removes it again, with the manual's commands $2 and $3.
memory=$(mktemp -d)
mount -t tmpfs tmpfs "$memory"
mkdir "$memory/upper" "$memory/work" "$memory/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$memory/upper,workdir=$memory/work" "$memory/root"
for place in proc dev sys; do mount --rbind "/$place" "$memory/root/$place"; done
mount -t tmpfs tmpfs "$memory/root/run"
cp "$1" "$memory/root/run/cairn_test.deb"
inside() { chroot "$memory/root" env PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
# Without package lists apt is quick, and downloads nothing.
mount -t tmpfs tmpfs "$memory/root/var/lib/apt/lists"
typed() { echo y | inside sh -ec "cd /run; $1"; }
typed "$2"
inside cairn --version
mkdir -p "$memory/root/var/lib/cairn"
inside env CAIRN_NODE_NAME=a cairn-engine --config /etc/cairn/engine.toml --check
inside gzip --test /usr/share/man/man1/cairn-volume-create.1.gz /usr/share/man/man8/cairn-engine.8.gz
inside bash -n /usr/share/bash-completion/completions/cairn
echo "# changed" >> "$memory/root/etc/cairn/engine.toml"
inside dpkg --remove cairn
test -f "$memory/root/etc/cairn/engine.toml"
test ! -e "$memory/root/usr/bin/cairn"
typed "$3"
test ! -e "$memory/root/etc/cairn/engine.toml"
test ! -e "$memory/root/var/lib/cairn"
umount --recursive --lazy "$memory"
rmdir "$memory"
