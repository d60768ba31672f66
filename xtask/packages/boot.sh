# Boots a Debian system in namespaces of its own, without a virtual machine: `boot.sh ROOT CGROUP`. It keeps the caller's network.
# systemd groups its processes below the new group CGROUP, so that it never meets those of this machine.
set -eu
root=$1

if [ "$(stat --file-system --format=%T /sys/fs/cgroup)" = cgroup2fs ]; then
    hierarchy="-t cgroup2 cgroup2 $root/sys/fs/cgroup"
else
    hierarchy="-t cgroup -o none,name=systemd cgroup $root/sys/fs/cgroup/systemd"
fi
mkdir "$2"
echo $$ > "$2/cgroup.procs"

export root hierarchy
exec unshare --mount --pid --fork --kill-child --uts --ipc --cgroup sh -eu <<'END'
mount --make-rprivate /
mount --bind "$root" "$root"
mount -t proc proc "$root/proc"
# Neither systemd nor a package may change the settings of the shared kernel.
mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
mount -t sysfs -o ro sysfs "$root/sys"
case $hierarchy in
*name=systemd*)
    mount -t tmpfs tmpfs "$root/sys/fs/cgroup"
    mkdir "$root/sys/fs/cgroup/systemd"
    # The other hierarchies belong to this machine: there are none, as far as the system knows.
    head -n 1 /proc/cgroups > "$root/cgroups"
    mount --bind "$root/cgroups" "$root/proc/cgroups"
    ;;
esac
mount $hierarchy
for folder in run tmp dev; do mount -t tmpfs -o mode=755 tmpfs "$root/$folder"; done
chmod 1777 "$root/tmp"
for device in null zero full random urandom tty; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
mkdir "$root/dev/shm" "$root/dev/pts"
mount -t devpts -o newinstance,ptmxmode=0666 devpts "$root/dev/pts"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
cd "$root"
mkdir -p before
pivot_root . before
umount --lazy /before
exec env -i container=rondel-dist PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd < /dev/null
END
