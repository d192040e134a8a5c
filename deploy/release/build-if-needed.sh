#!/bin/sh
# Prints the directory of the release that has this clone's sources, and first builds it unless out/ has it.
# It builds with Node and npm on Linux, or else in Docker. All other output goes to standard error.
# With --quick, a release without Debian packages will do; see release.sh.
set -eu
case $* in
  '' | --quick) option=$* ;;
  *) echo 'usage: deploy/release/build-if-needed.sh [--quick]' >&2; exit 2 ;;
esac
unset CDPATH # cd would print the directory
cd -- "$(dirname -- "$0")/../.."

IMAGE=node:26
DURATION='This takes a few minutes, and is needed only once for these sources.'

has() { command -v "$1" >/dev/null 2>&1; }
say() { printf '%s\n' "$@" >&2; }
fail() { say "$@"; exit 1; }

is_intact() (
  cd "$1" || exit
  if has sha256sum; then sha256sum -c SHA256SUMS; else shasum -a 256 -c SHA256SUMS; fi >/dev/null 2>&1
)

# Sets release, or fails if out/ has none of these sources.
find_release() {
  sources=$(deploy/release/sources.sh) || fail 'Cannot read the sources. See the error above.'
  for release in "$PWD"/out/[0-9]*; do
    [ -n "$option" ] || ! grep -qsx quick "$release/.sources" || continue
    if grep -qsx "$sources" "$release/.sources" && is_intact "$release"; then return; fi
  done
  return 1
}

build_with_node() {
  say "==> Building the release with Node. $DURATION"
  # shellcheck disable=SC2016 # bash expands this
  bash -ec '. deploy/prepare/prepare.sh; need_writable_folders; need_node; need_packages; deploy/release/release.sh "$@"' bash ${option:+"$option"}
}

# With --init, Ctrl-C ends the container. SELinux would deny it the clone, and Git Bash would rewrite /clone.
build_in_docker() {
  say "==> Building the release in Docker, with the image $IMAGE. $DURATION"
  MSYS_NO_PATHCONV=1 docker run --rm --init --security-opt label=disable --volume "$PWD:/clone" $IMAGE \
    /clone/deploy/release-in-container.sh ${option:+"$option"}
}

choose_builder() {
  if [ "$(uname -s)" = Linux ] && has node && has npm && has bash; then
    builder=build_with_node
  elif ! has docker; then
    fail 'Building the release needs Docker, or Node and npm on Linux. Install one of the two, and run this command again.'
  elif ! docker version >/dev/null; then
    fail 'Building the release needs Docker, or Node and npm on Linux. Get "docker version" to work, and run this command again.'
  else
    builder=build_in_docker
  fi
}

trap 'exit 1' HUP INT TERM
# Two builds in one clone would mix their files in dist/.
if has flock; then
  exec 9<deploy
  flock -n 9 || { say 'Waiting for another build in this clone.'; flock 9 || true; }
fi

if ! find_release; then
  choose_builder
  $builder </dev/null >&2 9<&- || fail 'The build has failed. Fix the error above, and run this command again.'
  find_release || fail 'The sources have changed during the build. Run this command again.'
fi
printf '%s\n' "$release"
