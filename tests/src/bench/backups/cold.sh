# shellcheck shell=bash disable=SC2154
# Runs on the test machine. Deploys a writer of $files files of $megabytes on a slow disk with the file system $kind.

# A temporary copy may use half of the free space.
image=/var/lib/skein/disk.img
truncate -s $((4 * files * megabytes + 500))M $image
"mkfs.$kind" -q $image
mknod /dev/loop-control c 10 237
device=$(losetup --find | cut -d ' ' -f 1)
mknod "$device" b 7 "${device#/dev/loop}"
losetup --direct-io=on "$device" $image
mkdir -p /srv/disk
mount "$device" /srv/disk
# The kernel frees it with the machine's last mount.
losetup --detach "$device"
mkdir /srv/disk/db
for file in $(seq "$files"); do
    dd if=<(yes row) of="/srv/disk/db/$file" bs=1MB count="$megabytes" iflag=fullblock conv=fsync status=none
done

cat >compose.yaml <<'END'
name: shop
services:
  db:
    image: box:1
    command: sh -c 'while sleep 0.2; do for file in /db/*; do echo $$RANDOM 1<>$$file; done; done'
    volumes: ['/srv/disk/db:/db']
END
skein backup disable
skein compose up -d
skein cluster config --set volume_backups.max_pause_seconds=60

systemctl set-property --runtime skein-agent MemoryMax=300M
number=$(mountpoint --fs-devno /srv/disk)
if [ -d /sys/fs/cgroup/blkio ]; then
    mkdir /sys/fs/cgroup/blkio/slow
    echo "$number 125000000" >/sys/fs/cgroup/blkio/slow/blkio.throttle.read_bps_device
    echo /sys/fs/cgroup/blkio/slow/cgroup.procs >slow-cgroup
    systemctl show --value -p MainPID skein-agent >"$(cat slow-cgroup)"
else
    echo "$number rbps=125000000" >/sys/fs/cgroup/io.max
    echo /dev/null >slow-cgroup
fi
