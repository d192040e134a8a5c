#!/bin/sh
# Writes the manifest and the patches of a release, which name its image, into a folder.
set -eu
[ $# = 2 ] || { echo "usage: deploy/kubernetes/name-image.sh IMAGE DIR" >&2; exit 2; }
image=$1 folder=$2
case $image in
  '' | *[!A-Za-z0-9._:/@-]*) echo "\"$image\" is not the name of an image. Write it as REGISTRY/NAME:TAG." >&2; exit 2 ;;
esac

write() { sed "s|image: .*|image: $image|" "$(dirname "$0")/$1.yaml" >"$folder/tsflannel-$2.yaml"; }
write tsflannel kubernetes
for patch in takeover cni-mounts go-back remove; do write "$patch" "$patch"; done
