#!/bin/sh
# Gives the Docker at DOCKER_HOST the images of docs/guides/clustered.md: Debian's programs with the entry points of the
# official images. Those of etcd and NATS are static builds, which use Go's own resolver.
set -eu
folders='/var/cache/tsflannel-clustered/trixie /var/cache/tsflannel-pgbouncer/trixie'
for folder in $folders; do
  [ -d $folder ] || { echo "$folder is missing; see need_clustered_programs in deploy/prepare/prepare.sh" >&2; exit 1; }
done
. "$(dirname "$0")/example-images.sh"

docker create --name programs debian:13
for folder in $folders; do docker cp $folder/usr programs:/; done
docker commit programs programs
docker rm programs

image quay.io/coreos/etcd:v3.5.16 --env GODEBUG=netdns=go programs etcd
image nats:2.10 --env GODEBUG=netdns=go --entrypoint nats-server programs
image redis:8 programs redis-server
