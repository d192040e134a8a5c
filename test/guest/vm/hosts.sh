# Sourced in the virtual machine: three hosts made of network namespaces, each with one container, in both families.
#
#     a .1    b .2                       c .3
#      └───┬───┘                           │
#   10.99.1.0/24 ── near   wire   far ── 10.99.2.0/24      The namespace "wire" is both switches and the router.

number() { echo "$1" | tr a-e 1-5; }

# on NAMESPACE COMMAND...: runs a command in a namespace. tsflannel gets separate directories for each host.
on() (
  name=$1 && shift
  export TSFLANNEL_DATA_DIR=/srv/$name/data TSFLANNEL_RUN_DIR=/srv/$name/run TSFLANNEL_SUBNET_FILE=/srv/$name/subnet.env
  export TSFLANNEL_NAME=$name TSFLANNEL_TIMEOUT=120s DOCKER_HOST=unix:///srv/$name/docker.sock
  exec ip netns exec "$name" "$@"
)

make_namespace() {
  ip netns add "$1"
  on "$1" sysctl -qw net.ipv6.conf.default.accept_dad=0
  ip -n "$1" link set lo up
}

# make_switch NAME NUMBER
make_switch() {
  ip -n wire -batch - <<END
link add name $1 up type bridge mcast_snooping 0
address add 10.99.$2.254/24 dev $1
address add 2001:db8:$2::fe/64 dev $1
END
}

# make_host NAME SWITCH NUMBER-OF-SWITCH: the container of host a is the namespace ca, with 10.5.1.2 and fd05:0:0:1::2.
make_host() {
  n=$(number "$1")
  mkdir -p "/srv/$1"
  make_namespace "$1"
  make_namespace "c$1"
  ip -n wire link add name "to-$1" up master "$2" type veth peer name eth0 netns "$1"
  ip -n "$1" -batch - <<END
link set eth0 up
address add 10.99.$3.$n/24 dev eth0
address add 2001:db8:$3::$n/64 dev eth0
route add default via 10.99.$3.254
route add ::/0 via 2001:db8:$3::fe
link add name docker0 up type bridge mcast_snooping 0
address add 10.5.$n.1/24 dev docker0
address add fd05:0:0:$n::1/64 dev docker0
link add name port up master docker0 type veth peer name eth0 netns c$1
END
  ip -n "c$1" -batch - <<END
link set eth0 up
address add 10.5.$n.2/24 dev eth0
address add fd05:0:0:$n::2/64 dev eth0
route add default via 10.5.$n.1
route add ::/0 via fd05:0:0:$n::1
END
}

make_hosts() {
  make_namespace wire
  on wire sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
  make_switch near 1
  make_switch far 2
  make_host a near 1
  make_host b near 1
  make_host c far 2
}

# await COMMAND...: waits up to two minutes for a command to succeed.
await() (
  end=$(($(date +%s) + 120))
  until "$@" >/dev/null 2>&1; do
    [ "$(date +%s)" -lt $end ] || { echo "never succeeded: $*" >&2; return 1; }
    sleep 0.2
  done
)

# Waits until each container can ping each container, in both families.
all_talk() {
  for from in ca cb cc; do
    for n in 1 2 3; do
      for to in 10.5.$n.2 fd05:0:0:$n::2; do await on $from ping -c 1 -W 2 $to; done
    done
  done
}

# capture NAMESPACE FILTER COMMAND...: prints the packets that pass there while the command runs.
capture() {
  rm -f /tmp/capture.log
  ip netns exec "$1" tcpdump -i any -n -t -l -s 256 --immediate-mode "$2" >/tmp/capture 2>/tmp/capture.log &
  tcpdump=$!
  shift 2
  await grep 'listening on' /tmp/capture.log
  "$@" >&2
  kill $tcpdump
  wait $tcpdump
  cat /tmp/capture
}

# unanswered NAMESPACE PING-ARGUMENTS...: succeeds if the ping gets no answer.
unanswered() {
  from=$1 && shift
  if on "$from" ping -c 2 -W 2 "$@"; then return 1; fi
}

# plain_wireguard HOST KEY-FILE WG-ARGUMENTS...: a tunnel made with wg and ip alone, laid out as flanneld does it.
plain_wireguard() {
  host=$1 key=$2 && shift 2
  # "tsflannel down" leaves the routing filter, which restricts the forwarding that the agent turned on.
  for tool in iptables ip6tables; do on "$host" $tool -I FORWARD -j ACCEPT; done
  ip -n "$host" link add name flannel-wg mtu 1440 type wireguard
  on "$host" wg set flannel-wg listen-port 51820 private-key "$key" "$@"
  ip -n "$host" -batch - <<END
link set flannel-wg up
address add 10.5.$(number "$host").0/32 dev flannel-wg
address add fd05:0:0:$(number "$host")::/128 dev flannel-wg
route add 10.5.0.0/16 dev flannel-wg
route add fd05::/48 dev flannel-wg
END
}
