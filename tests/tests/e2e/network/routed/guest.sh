#!/usr/bin/env bash
# Builds an initramfs with the agent in the current directory, and boots it at 10.0.0.9 on the test's switch. It needs
# no KVM. The guest has no wireguard-go, so a working tunnel is the kernel's.
#
#   guest.sh UNPACKED_KERNEL AGENT JOIN_TOKEN INSTANCE_ADDRESS

set -euo pipefail
export PATH="$PATH:/usr/sbin:/sbin"
kernel="$1" agent="$2" token="$3" instance="$4"
busybox="$(find "$kernel" -path '*bin/busybox')"
modules="$(find "$kernel" -path '*lib/modules/*' -prune)"

mkdir -p guest/{bin,sbin,dev,proc,sys,run,www/cgi-bin,"lib/modules/${modules##*/}"}
cd guest
cp "$busybox" bin/
for program in "$agent" "$(type -P nft)" "$(type -P wg)"; do
    strip -o "bin/${program##*/}" "$program"
    ldd "$program" | grep -oE '/[^ ]+' | xargs cp --parents --target-directory .
done
mkdir etc && printf 'tcp 6\nudp 17\n' >etc/protocols
cp -r "$modules"/kernel/{arch/x86/crypto,crypto,lib,net/{core,ipv4,ipv6,netfilter},drivers/virtio} \
    "$modules"/kernel/drivers/net/{wireguard,virtio_net.*,net_failover.*} lib/modules/*/
"$busybox" depmod -b . "${modules##*/}"
ln -s /bin/busybox sbin/modprobe

install /dev/stdin www/cgi-bin/report <<END
#!/bin/sh
echo
wg show skein0 peers
wget -qO- http://$instance:8080/
END
install /dev/stdin init <<END
#!/bin/busybox sh
/bin/busybox --install -s /bin
export PATH=/bin NO_COLOR=1
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs dev /dev; mount -t tmpfs run /run
modprobe -a virtio_pci virtio_net crc32c_generic
ip link set lo up; ip link set eth0 up; ip address add 10.0.0.9/24 dev eth0
mkdir -p /run/docker/plugins; touch /run/docker/plugins/skein.sock
httpd -h /www
echo booted
skein-agent run --name guest --advertise-address 10.0.0.9 --join '$token' --docker-host tcp://10.0.0.254:2375 --dns-address off
END
find . | "$busybox" cpio -o -H newc >../initramfs

ip tuntap add guest mode tap
ip link set guest master switch0 up
echo booting
exec setpriv --pdeathsig KILL qemu-system-x86_64 -m 512 -nodefaults -display none -serial stdio -no-reboot \
    -kernel "$kernel"/boot/vmlinuz-* -initrd ../initramfs -append 'console=ttyS0 quiet panic=-1 no_timer_check' \
    -nic tap,ifname=guest,script=no,downscript=no,model=virtio-net-pci
