# Sourced by prepare.sh: provides a Node and the npm packages for the build and the tests, inside the clone.

# Puts the pinned Node first on the PATH if the machine's Node is too old.
need_node() {
  command -v node >/dev/null && command -v npm >/dev/null ||
    fail 'Node or npm is missing. On Debian or Ubuntu, run: sudo apt-get install nodejs npm' || return
  deploy/build/check-node.sh 2>/dev/null && return

  local version cpu folder
  version=$(awk '!/^#/ { print $1; exit }' deploy/release/node.sha512)
  cpu=$(node --print process.arch)
  folder=out/node/$version-$cpu
  say "Node $(node --version) is too old; using Node $version from $folder"
  # Node's own binary needs this library. Without root, the loader's error names it.
  ! is_root || /sbin/ldconfig --print-cache | grep -F libatomic.so.1 >/dev/null || apt_install libatomic1 || return
  [ -d "$folder" ] || fetch_pinned_node "$cpu" "$folder" ||
    fail "Cannot set up Node $version in $folder. Install Node ${version%%.*}, and run this again." || return

  # The machine's npm settings, such as a registry or a proxy, still apply.
  npm_config_globalconfig=$(npm config get globalconfig)
  export npm_config_globalconfig PATH=$repository/$folder/bin:$PATH
}

# fetch_pinned_node CPU FOLDER: the folder appears only when it is complete, and its Node runs on this machine.
fetch_pinned_node() (
  cpu=$1 folder=$2
  mkdir -p "${folder%/*}" && own=$(mktemp -d "$folder.XXXXXX") || exit
  trap 'rm -rf "$own"' EXIT
  deploy/release/fetch-node.sh "$cpu" "$own/node" && deploy/prepare/fetch-npm.sh "$own/node" || exit
  "$own/node/bin/node" --version >/dev/null || exit
  # A concurrent run may have put it there first.
  mv -T "$own/node" "$folder" 2>/dev/null || [ -d "$folder" ]
)

# On an older Node, npm silently leaves out the binary of Vite's bundler.
native_packages_load() {
  node --input-type=module -e 'await Promise.all(["koffi", "level", "vite"].map((name) => import(name)))'
}

need_packages() {
  # npm writes node_modules/.package-lock.json last, so that file is missing or older if the installation is out of date.
  [ node_modules/.package-lock.json -nt package-lock.json ] && native_packages_load 2>/dev/null && return
  say "npm ci"
  # No package here needs its install script: the native ones bring prebuilt binaries.
  npm ci --include=dev --include=optional --ignore-scripts --no-audit --no-fund >&2 || return
  native_packages_load || fail "The native packages do not load on this machine. Use Linux on x64 or arm64."
}
