#!/bin/sh -e
# Imitates "flanneld --ip-masq" with etcd and host-gw, for the network 10.2.0.0/16. Like flanneld, it takes its subnet from
# etcd, or else from subnet.env, or else a new one, and removes nothing when it stops.
network=10.2.0.0/16
keys=/coreos.com/network/subnets
address=$(ip -4 -brief address show eth0 | grep -oE '([0-9]+\.){3}[0-9]+')

# Prints a line such as "10.2.7 10.0.0.11" for each lease.
leases() { etcdctl get --prefix $keys | paste - - | sed -E 's|.*/(.*)\.0-24.*"PublicIP":"([^"]*)".*|\1 \2|'; }

# chain TABLE PARENT NAME RULE...
chain() {
  table=$1 parent=$2 name=$3
  shift 3
  iptables -w -t "$table" -N "$name" || return 0
  iptables -w -t "$table" -A "$parent" -j "$name"
  for rule; do iptables -w -t "$table" -A "$name" $rule; done
}

net=$(leases | sed -n "s/ $address\$//p")
[ -n "$net" ] || net=$(sed -n 's|FLANNEL_SUBNET=\(.*\)\.1/24|\1|p' /run/flannel/subnet.env || true)
[ -n "$net" ] || net=10.2.$(etcdctl get $keys --write-out fields | sed -n 's/^"Revision" : //p')
etcdctl put "$keys/$net.0-24" "{\"PublicIP\":\"$address\",\"BackendType\":\"host-gw\"}"

chain filter FORWARD FLANNEL-FWD "-s $network -j ACCEPT" "-d $network -j ACCEPT"
chain nat POSTROUTING FLANNEL-POSTRTG "-s $network -d $network -j RETURN" "-d $net.0/24 -j RETURN" \
  "-s $network -j MASQUERADE" "-d $network -j MASQUERADE"
mkdir -p /run/flannel
printf 'FLANNEL_%s\n' NETWORK=$network "SUBNET=$net.1/24" MTU=1500 IPMASQ=true >/run/flannel/subnet.env
systemd-notify --ready

while sleep 1; do
  leases | grep -v " $address\$" | while read -r other via; do ip route replace "$other.0/24" via "$via"; done
done
