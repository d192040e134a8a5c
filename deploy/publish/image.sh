#!/bin/sh
# Builds the image from the Debian packages of a release, and starts it once for each processor. With IMAGE, it then
# pushes both under that name, and prints the digest. Needs a builder of buildx for both processors.
set -eu
[ $# = 1 ] || [ $# = 2 ] || { echo "usage: deploy/publish/image.sh DIR [IMAGE]" >&2; exit 2; }
release=$1 image=${2:-}
metadata=$(mktemp)
trap 'rm -f "$metadata"' EXIT

# GitHub links an image to its repository by this label.
build() {
  docker buildx build --file "$(dirname "$0")/../container/Dockerfile" \
    --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$@" "$release" >&2
}

for architecture in amd64 arm64; do
  build --load --platform "linux/$architecture" --tag "tsflannel:$architecture"
  docker run --rm --pull never --platform "linux/$architecture" "tsflannel:$architecture" --version >&2
done

[ -n "$image" ] || exit 0
# The builder takes the tested layers from its cache.
build --push --platform linux/amd64,linux/arm64 --tag "$image" --metadata-file "$metadata"
node -p 'JSON.parse(fs.readFileSync(0))["containerimage.digest"]' <"$metadata"
