#!/bin/sh
# Builds all files of a release, with SHA256SUMS, in out/VERSION, and links out/latest to it. The directory appears only
# when it is complete. Without dpkg-deb it has no Debian packages. With RELEASE_IMAGE, it has Kubernetes manifests
# and a compose.yaml for that image. Its file .sources tells build-if-needed.sh what it was built from.
#
# With --quick it builds only what install-over-ssh.sh needs: no Debian packages, and archives that are 8 % larger.
set -eu
case $* in
  '') is_quick='' ;;
  --quick) is_quick=yes; export GZIP_LEVEL="${GZIP_LEVEL:-3}" ;;
  *) echo 'usage: deploy/release/release.sh [--quick]' >&2; exit 2 ;;
esac
umask 022
cd "$(dirname "$0")/../.."
version=$(node -p "require('./package.json').version")
[ -z "$(git status --porcelain 2>/dev/null)" ] || echo "Warning: the release will contain uncommitted changes." >&2
mkdir -p out
new=$(mktemp -d "$PWD/out/.new.XXXXXX")
trap 'rm -rf "$new"' EXIT
trap 'exit 1' HUP INT TERM
deploy/release/sources.sh >"$new/.sources"
[ -z "$is_quick" ] || echo quick >>"$new/.sources"

# finish_tarball TARBALL: makes the changes that would harm a clone. There, "os" would make `npm ci` refuse a
# contributor's Mac, and the manual's links to source files work.
finish_tarball() (
  deploy=$PWD/deploy
  cd "$new"
  tar --extract --gzip --file "$1" --no-same-owner
  touch --reference=package/package.json packed
  (cd package && npm pkg set 'os[]=linux')
  node "$deploy/release/manual-links.mjs" package
  find package -type f | LC_ALL=C sort | tar --create --file "$1" --use-compress-program 'gzip -9n' --format=gnu \
    --mtime=./packed --owner=0 --group=0 --numeric-owner --files-from -
  rm -r package packed
)

echo 'Compiling the program.' >&2
# The compiler prints its errors on standard output.
output=$(npm pack --silent --ignore-scripts=false --pack-destination "$new") || { printf '%s\n' "$output" >&2; exit 1; }
tarball=$new/tsflannel-$version.tgz
finish_tarball "$tarball"
echo 'Packing the archives for x64 and arm64.' >&2
for cpu in x64 arm64; do deploy/archive/build.sh "$tarball" "$new" "$cpu" >/dev/null; done
if [ -n "$is_quick" ]; then
  echo 'Skipping the Debian packages. deploy/release/build-if-needed.sh adds them.' >&2
elif command -v dpkg-deb >/dev/null; then
  echo 'Packing the Debian packages.' >&2
  for architecture in amd64 arm64; do deploy/debian/build.sh "$tarball" "$new" "$architecture" >/dev/null; done
else
  echo 'Skipping the Debian packages, which need dpkg-deb.' >&2
fi
cp deploy/install.sh deploy/install-over-ssh.sh "$new/"
if [ -n "${RELEASE_IMAGE:-}" ]; then
  deploy/kubernetes/name-image.sh "$RELEASE_IMAGE" "$new"
  sed "s|image: .*|image: $RELEASE_IMAGE|" deploy/container/compose.yaml >"$new/compose.yaml"
fi
checksums=$(cd "$new" && export LC_ALL=C && sha256sum -- *)
printf '%s\n' "$checksums" >"$new/SHA256SUMS"

chmod 755 "$new"
rm -rf "out/$version"
mv "$new" "out/$version"
ln -sfn "$version" out/latest
ls -d "out/$version"/*
