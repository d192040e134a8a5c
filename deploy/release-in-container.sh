#!/bin/sh
# Builds the release on any machine with Docker. In a clone:
#
#   docker run --rm -v "$PWD:/clone" node:26 /clone/deploy/release-in-container.sh
#
# It builds in a copy, so the clone gets neither packages for Linux nor files that belong to root. Arguments
# go to release.sh.
set -eu
clone=$(cd "$(dirname "$0")/.." && pwd)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
find "$clone" -mindepth 1 -maxdepth 1 ! -name node_modules ! -name dist ! -name out -exec cp -R -t "$copy" {} +
cd "$copy"
npm ci --ignore-scripts --no-audit --no-fund
deploy/release/release.sh "$@"

chown -R --reference="$clone" out
rm -rf "$clone/out/$(readlink out/latest)" "$clone/out/latest"
# Some shared folders of Docker Desktop refuse a change of owner. Their files belong to the user anyway.
cp -a out "$clone/" 2>/dev/null || cp -R out "$clone/"
