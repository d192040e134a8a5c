#!/bin/sh
# Creates the draft of a release on GitHub with the files of a directory. Then downloads them as a user would, and
# checks them against SHA256SUMS, because GitHub renames a file whose name has an unusual character.
set -eu
[ $# = 3 ] || { echo "usage: deploy/publish/draft.sh TAG DIR NOTES-FILE" >&2; exit 2; }
tag=$1 release=$2 notes=$3
downloads=$(mktemp -d)
trap 'rm -rf "$downloads"' EXIT

fail() { printf '%s\n' "$@" >&2; exit 1; }

# GitHub would accept a second draft for the same tag.
if gh release view "$tag" >/dev/null 2>&1; then
  fail "There is a release for $tag already. If it is a draft, delete it and run this again:" "gh release delete $tag"
fi

case $tag in
  *-*) is_candidate=true ;;
  *) is_candidate=false ;;
esac
gh release create "$tag" --draft --verify-tag --prerelease="$is_candidate" --title "tsflannel ${tag#v}" \
  --notes-file "$notes" "$release"/*

gh release download "$tag" --dir "$downloads"
(cd "$downloads" && sha256sum --check --strict SHA256SUMS) ||
  fail "The files of the draft do not match SHA256SUMS. Do not publish it, but delete it:" "gh release delete $tag"
