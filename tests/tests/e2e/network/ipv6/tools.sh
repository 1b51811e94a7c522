# Shell functions for a node. The sample has only IPv4, so the node's programs run in its namespaces.

pid() { docker inspect -f '{{.State.Pid}}' "$(docker ps -qf "name=shop_$1")"; }

# inside SERVICE COMMAND...: uses the network and the name server of the service's container.
inside() {
    local pid
    pid=$(pid "$1")
    env -C "/proc/$pid/root" cat etc/resolv.conf >/tmp/resolv.conf
    nsenter -t "$pid" -n unshare -m sh -c 'mount --bind /tmp/resolv.conf /etc/resolv.conf; exec "$@"' "$@"
}

address() { inside "$1" hostname -I | grep -o 'fd[0-9a-f:]*'; }
get() { inside "$1" curl -6fsSm 2 -o /dev/null "http://$2:81/"; }
serve() { systemd-run -q nsenter "--net=$1" python3 -m http.server -b :: -d /srv 81; }

# neighbor NAME NUMBER RANGE: a machine at 2001:db8:NUMBER::2 on a link of its own, which routes the range to the node.
neighbor() {
    ip netns add "$1"
    ip netns exec "$1" sysctl -qw net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0
    ip link add "$1" up type veth peer name eth0 netns "$1"
    ip address add "2001:db8:$2::1/64" dev "$1" nodad
    ip -n "$1" link set eth0 up
    ip -n "$1" address add "2001:db8:$2::2/64" dev eth0
    ip -n "$1" route add "$3" via "2001:db8:$2::1"
}

advertise() {
    ip netns exec router python3 -c '
from socket import *
sender = socket(AF_INET6, SOCK_RAW, IPPROTO_ICMPV6)
sender.setsockopt(IPPROTO_IPV6, IPV6_MULTICAST_HOPS, 255)
sender.sendto(bytes([134, 0, 0, 0, 64, 0, 30, 0]) + bytes(8), ("ff02::1", 0, 0, if_nametoindex("eth0")))'
}

has_advertised_route() { ip -6 route show default | grep 'proto ra'; }

settings() {
    ip -6 rule
    ip -6 route show proto 115
    nft list table ip6 skein
    ip6tables -S | grep -e mark -e skv || true
    grep . /proc/sys/net/ipv6/conf/{all,default,eth0}/{forwarding,accept_ra}
}
