#!/bin/sh
# Runs a command as root of a new user namespace, with a network and a /run of its own. The command's temporary files
# are there too, so they end with the namespace, and it never sees the labs of others.
set -eu

# Version managers and NixOS put links below /run on the PATH.
PATH=$(printf '%s\n' "$PATH" | tr : '\n' | xargs -d '\n' readlink -m | paste -s -d :)
export TMPDIR=/run
exec unshare --user --map-root-user --net --mount sh -ec 'mount -t tmpfs -o mode=755 tmpfs /run; exec "$@"' sh "$@"
