#!/bin/sh
# Installs, upgrades or removes tsflannel on a Linux host with systemd. Run it with --help for the usage.
#
# Each release is unpacked into a directory of its own, and the previous one is deleted last. So the service refers to a
# complete release at every moment, whenever the script is interrupted.
#
# The braces make the shell read the whole script before it runs anything, so a truncated download does nothing.
{
set -eu

DEFAULT_PREFIX=/usr/local
UNIT=/etc/systemd/system/tsflannel.service
DOWNLOAD_BYTES_MAX=268435456
PREFIX_CHARS_MAX=200
# Less than the archive and its unpacked files take together.
FREE_MEGABYTES_MIN=180

usage() {
  cat <<'END'
Usage: install.sh [--sha256 CHECKSUM] [--wait SECONDS] [--prefix DIR] [SOURCE]
       install.sh --check [--prefix DIR]
       install.sh --uninstall

SOURCE is the path or URL of tsflannel-VERSION-linux-CPU.tar.gz. It may also be the
directory of a release (a URL that ends in /); the archive for this host is then chosen.
The default is the directory of this script. Where apt is present, the script also installs
the package libatomic1 if it is missing, because Node needs it.

  --sha256 CHECKSUM  the archive's checksum (default: from SHA256SUMS beside the archive)
  --wait SECONDS     if the service is enabled or running, fail unless the host is healthy within this time
  --prefix DIR       install into DIR/lib/tsflannel, DIR/bin and DIR/share, as with /opt where /usr/local
                     is read-only (default: as the installed release, or else /usr/local)
  --check            only check that tsflannel can be installed here; needs neither root nor an archive
  --uninstall        remove only the program and the service; the host's keys and subnet stay.
                     To leave the cluster and remove everything, run "tsflannel uninstall"
END
}

say() { printf '%s\n' "$@"; }
warn() { say "$@" >&2; }
fail() { warn "$@"; exit 1; }
fail_usage() { warn "$1" ''; usage >&2; exit 2; }
is_root() { [ "$(id -u)" = 0 ]; }
has() { command -v "$1" >/dev/null 2>&1; }

# install_command NAME...: prints this distribution's command that installs the programs or libraries.
install_command() {
  for manager in apt-get dnf zypper pacman ''; do has "$manager" && break; done
  case $manager in
    apt-get) line='apt install' ;;
    dnf | zypper) line="$manager install" ;;
    pacman) line='pacman -S' ;;
    *) line='use your package manager to install' ;;
  esac
  for needed; do
    case $manager:$needed in
      *:nft) needed=nftables ;;
      *:flock) needed=util-linux ;;
      pacman:lib*) needed=gcc-libs ;;
      dnf:libstdc++*) needed=libstdc++ ;;
      *:libstdc++*) needed=libstdc++6 ;;
      dnf:libatomic*) needed=libatomic ;;
      *:libatomic*) needed=libatomic1 ;;
    esac
    line="$line $needed"
  done
  say "$line"
}

# missing PROGRAM...: prints those that are not installed.
missing() {
  for program; do has "$program" || printf ' %s' "$program"; done
}

# require NAME...: fails if any name is given.
require() {
  [ $# = 0 ] || fail "Missing on this host: $*. Install with: $(install_command "$@")"
}

# lacks_library NAME: whether the loader's cache is readable and does not list it.
lacks_library() { known=$(ldconfig -p 2>/dev/null) && [ -n "$known" ] && ! say "$known" | grep -qF "$1 ("; }

# apt_get ARGUMENT...: asks nothing, and restarts no service, as Ubuntu's needrestart otherwise would.
apt_get() { DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get -qq -o APT::Get::Remove=false -o DPkg::Lock::Timeout=120 "$@" 9<&-; }

# with_lists FUNCTION APT-OPTION...: runs the function, and once more after updating apt's package lists, which are
# empty or outdated on a new server. Prints apt's errors if that fails too.
with_lists() {
  attempt=$1
  shift
  "$attempt" "$@" >/dev/null 2>&1 || { apt_get "$@" update >&2 || true; "$attempt" "$@" >/dev/null; }
}

install_libatomic() { apt_get install -y libatomic1; }
download_libatomic() { apt_get "$@" --simulate install libatomic1 && apt_get "$@" download libatomic1; }
fail_for_libatomic() { fail 'Node needs the package libatomic1, which apt cannot get. Fix the error above, or install that package by hand.'; }

# Debian and Ubuntu come without libatomic, and Docker does not bring it.
add_libatomic() {
  with_lists install_libatomic || fail_for_libatomic
  say 'Installed the package libatomic1, which Node needs.'
}

# Downloads the package into a temporary directory, if need be with package lists of its own, so that the host stays as it is.
check_libatomic() (
  trial=$(mktemp -d /var/tmp/tsflannel.XXXXXX)
  trap 'rm -rf "$trial"' EXIT
  trap 'exit 1' HUP INT TERM PIPE
  cd "$trial"
  mkdir -p lists/partial cache/archives/partial
  download_libatomic >/dev/null 2>&1 || {
    # The settings for hooks are cleared, because a hook of "update" may write anywhere.
    say '#clear APT::Update;' >hooks.conf
    set -- -c hooks.conf -o "Dir::State::Lists=$trial/lists" -o "Dir::Cache=$trial/cache" -o "APT::Sandbox::User=$(id -un)"
    with_lists download_libatomic "$@" || fail_for_libatomic
  }
)

# Sets cpu.
check_host() {
  case $(uname -sm) in
    'Linux x86_64') cpu=x64 ;;
    'Linux aarch64' | 'Linux arm64') cpu=arm64 ;;
    *) fail "tsflannel needs Linux on x64 or arm64, but this host is $(uname -sm)." ;;
  esac
  libc=$(getconf GNU_LIBC_VERSION 2>/dev/null) || libc='another C library'
  case $libc in
    'glibc 2.2'[89]* | 'glibc 2.'[3-9][0-9]* | 'glibc '[3-9].*) ;;
    *) fail "The archive needs glibc 2.28 or later, but this host has $libc. Use npm or the container image." ;;
  esac
  # uname names the kernel's CPU, and 32-bit Raspberry Pi OS boots a 64-bit kernel.
  [ "$(getconf LONG_BIT)" != 32 ] || fail 'The kernel is 64-bit, but the operating system is 32-bit. Install its 64-bit edition.'
  has systemctl || fail 'This script needs systemd. Use npm or the container image.'
  # shellcheck disable=SC2046 # one argument for each program
  require $(missing tar gzip flock)
}

# Prints the prefix of the release that the service runs, or else of the one that holds this script.
installed_prefix() {
  { grep -s '^ExecStart=' "$UNIT" | tr '"' '\n'; readlink -f -- "$0"; } |
    sed -nE 's,^(/[A-Za-z0-9_./-]+)/lib/tsflannel/[0-9][^/]*/(bin/node|install\.sh)$,\1,p' | head -n 1
}

is_same_prefix() { [ "$(readlink -m "$1/lib/tsflannel")" = "$(readlink -m "$2/lib/tsflannel")" ]; }

# Sets prefix and BASE. Links in any prefix but the default are resolved, so that each run spells its paths alike.
choose_prefix() {
  installed=$(installed_prefix)
  if [ -n "$prefix" ] && [ -n "$installed" ] && ! is_same_prefix "$prefix" "$installed"; then
    fail "tsflannel is installed with the prefix $installed. Omit --prefix, or run this script with --uninstall first;" \
      'the host keeps its keys and its subnet.'
  fi
  prefix=$(readlink -m "${prefix:-${installed:-$DEFAULT_PREFIX}}")
  if is_same_prefix "$prefix" "$DEFAULT_PREFIX"; then prefix=$DEFAULT_PREFIX; else check_prefix; fi
  BASE=$prefix/lib/tsflannel
}

# Upgrades and --uninstall delete below the prefix, and Docker's drop-in names it without quotes.
check_prefix() {
  [ ${#prefix} -le "$PREFIX_CHARS_MAX" ] || fail_usage "--prefix can have at most $PREFIX_CHARS_MAX characters."
  case $prefix/ in
    *[!A-Za-z0-9_./-]*) fail_usage "--prefix can have only letters, digits and _ . / -, but it resolves to $prefix." ;;
    // | /usr/ | /var/ | /var/lib/tsflannel/*)
      fail_usage "--prefix $prefix would mix the program with the host's keys or the Debian package. Use another, such as /opt." ;;
    /run/* | /tmp/* | /var/tmp/* | /dev/*) fail_usage "--prefix $prefix is temporary. Use another, such as /opt." ;;
  esac
  foreign=$(find "$prefix/lib/tsflannel/" -mindepth 1 -maxdepth 1 ! -name 'current*' ! -name .work \
    ! -exec test -f {}/RELEASE \; -print -quit 2>/dev/null) || true
  [ -z "$foreign" ] || fail "$foreign was not installed by this script. Move it away, or use another --prefix."
}

# nearest PATH: prints the path, or its nearest parent that exists.
nearest() { if [ -e "$1" ]; then say "$1"; else nearest "$(dirname "$1")"; fi; }

# is_mounted OPTION DIRECTORY: of several mounts at one place, the last one counts.
is_mounted() { findmnt -n -o OPTIONS -T "$(nearest "$2")" 2>/dev/null | tail -n 1 | tr , '\n' | grep -qx "$1"; }

# can_create DIRECTORY: whether root can write to it, or to its nearest parent that exists.
can_create() {
  [ -d "$(nearest "$1")" ] && if is_root; then [ -w "$(nearest "$1")" ]; else ! is_mounted ro "$1"; fi
}

check_destination() {
  for directory in "$BASE" "$prefix/bin"; do
    can_create "$directory" ||
      fail "Cannot write to $directory, which is read-only. Install into another directory, as with --prefix /opt."
  done
  ! is_mounted noexec "$BASE" || fail "$BASE is mounted noexec. Install into another directory, as with --prefix /opt."
}

# A file system that reports no size passes.
check_space() {
  # shellcheck disable=SC2046 # three numbers
  set -- $(stat -f -c '%b %f %S' "$(nearest "$BASE")")
  free=$(($2 * $3 / 1048576))
  [ "$1" = 0 ] || [ $free -ge $FREE_MEGABYTES_MIN ] || fail "$BASE has only $free MB free. Free at least 250 MB there."
}

check_other_installations() {
  if [ -e /usr/lib/tsflannel/bin/node ]; then
    fail 'The Debian package of tsflannel is installed. Upgrade it with apt, or run "apt remove tsflannel" and then' \
      'this script again; the host keeps its keys and its subnet.'
  fi
  for other in "$prefix/bin/tsflannel" /usr/local/bin/tsflannel /usr/bin/tsflannel "$(command -v tsflannel || true)"; do
    [ -e "$other" ] || continue
    case $(readlink -f "$other") in
      "$(readlink -m "$BASE")"/*) ;;
      */node_modules/*)
        fail "$other was installed with npm. Upgrade it with npm, or run \"npm uninstall -g tsflannel\" and then" \
          'this script again; the host keeps its keys and its subnet.' ;;
      *) fail "$other was not installed by this script. Remove it, then run this script again." ;;
    esac
  done
}

lock() {
  mkdir -p "$BASE"
  exec 9<"$BASE"
  flock -n 9 || fail 'Another install.sh is running on this host. Wait for it to finish.'
}

# fetch PATH-OR-URL FILE: a local file is copied too, so that it cannot change after its checksum was verified.
fetch() {
  case $1 in
    https://* | http://*)
      # Not wget: it cannot refuse a redirect from HTTPS to HTTP, which would expose the archive and its checksum alike.
      has curl || require curl
      curl --fail --silent --show-error --location --globoff --proto-redir "=https,${1%%:*}" --connect-timeout 30 \
        --speed-limit 1 --speed-time 60 --max-filesize "$DOWNLOAD_BYTES_MAX" --output "$2" "$1" ;;
    *) [ -f "$1" ] && cat <"$1" >"$2" ;;
  esac
}

# Puts the verified archive at $work/archive. Sets name and checksum.
fetch_archive() {
  case $source in
    https://* | http://*) path=${source%%[?#]*} ;;
    *)
      [ -e "$source" ] || fail "$source does not exist. Give the path or the http(s) URL of an archive."
      [ ! -d "$source" ] || source=${source%/}/
      path=$source ;;
  esac
  name=${path##*/}
  directory=${path%"$name"}
  if [ -z "$checksum" ] || [ -z "$name" ]; then
    fetch "${directory}SHA256SUMS" "$work/sums" ||
      fail "Cannot read ${directory}SHA256SUMS. Put it beside the archive, or give the archive with --sha256 CHECKSUM."
    # Leaves lines of the form "CHECKSUM NAME", whatever the byte order mark, the line ends and the spacing.
    { tr '\r\t' '\n ' <"$work/sums" && echo; } |
      sed -nE -e "s/^$(printf '\357\273\277')//" -e 's/ +$//' -e 's|^ *([0-9a-fA-F]{64}) +\*?(\./)?|\1 |p' >"$work/list"
    [ -s "$work/list" ] || fail "${directory}SHA256SUMS has no checksums. Download it again, or use --sha256 CHECKSUM."
  fi
  if [ -z "$name" ]; then
    name=$(cut -c 66- "$work/list" | grep -x "tsflannel-[0-9A-Za-z.+-]*-linux-$cpu\.tar\.gz") &&
      [ "$(say "$name" | wc -l)" = 1 ] ||
      fail "${directory}SHA256SUMS does not list exactly one archive for $cpu. Give the archive itself."
    source=$directory$name
  fi
  if [ -z "$checksum" ]; then
    while read -r sum listed; do [ "$listed" != "$name" ] || checksum=$sum; done <"$work/list"
    [ -n "$checksum" ] || fail "${directory}SHA256SUMS does not list $name. Give its checksum with --sha256 CHECKSUM."
    case $source in
      http://*) warn 'Warning: a checksum fetched over HTTP does not detect tampering. Use HTTPS or --sha256.' ;;
    esac
  fi
  checksum=$(say "$checksum" | tr A-F a-f)
  fetch "$source" "$work/archive" || fail "Cannot fetch $name. Check its location, and the free space in $BASE."
  actual=$(sha256sum <"$work/archive" | cut -c -64)
  [ "$actual" = "$checksum" ] ||
    fail "Checksum mismatch: $name has $actual, expected $checksum." 'Nothing was installed. Download it again.'
}

missing_libraries() { ldd "$work/tsflannel/bin/node" 2>/dev/null | sed -n 's/=> not found//p'; }

# Unpacks the archive into a new directory, unless it is there already. Sets version and release.
unpack() {
  { tar -tzf "$work/archive" >"$work/names" && tar -tvzf "$work/archive" >"$work/entries"; } ||
    fail "$name is not a readable .tar.gz file. Give tsflannel-VERSION-linux-$cpu.tar.gz."
  if grep -qv '^tsflannel/' "$work/names" || grep -qE '/\.\.(/|$)' "$work/names" || grep -qv '^[-d]' "$work/entries" ||
    ! grep -qx tsflannel/RELEASE "$work/names"; then
    fail "$name is not a release archive, which has only files and directories below tsflannel/." \
      "Give tsflannel-VERSION-linux-$cpu.tar.gz."
  fi
  tar -xzf "$work/archive" -C "$work" --no-same-owner --no-same-permissions ||
    fail "Cannot unpack $name. Check the free space in $BASE."
  read -r version built_for <"$work/tsflannel/RELEASE" || true
  case $version in '' | [!0-9]* | *[!0-9A-Za-z.+-]*) fail "$name has an invalid version. Download it again." ;; esac
  [ "$built_for" = "$cpu" ] ||
    fail "$name is for $built_for, but this host is $cpu. Use tsflannel-$version-linux-$cpu.tar.gz."
  if has apt-get && missing_libraries | grep -q libatomic; then add_libatomic; fi
  # shellcheck disable=SC2046 # one argument for each library
  require $(missing_libraries)

  release=$BASE/$version-$(say "$checksum" | cut -c -12)
  if [ ! -d "$release" ]; then
    # Only these files: syncing the whole file system can take minutes while other programs write to it.
    find "$work/tsflannel" ! -type l -exec sync -- {} +
    mv -T "$work/tsflannel" "$release"
    created=$release
  fi
  if has restorecon; then restorecon -R "$release" || true; fi
  # The first run also fills the compile cache, which the service may not write to.
  "$release/bin/tsflannel" version >/dev/null || fail "The program in $name does not run on this host." "$(why_not_run)"
}

# is_selinux_flag FILE VALUE: a boolean's file has its current value first.
is_selinux_flag() { grep -qs "^$2" "/sys/fs/selinux/$1"; }

why_not_run() {
  if is_selinux_flag enforce 1 && is_selinux_flag booleans/allow_execmem 0; then
    say 'SELinux denies Node the memory for compiled code. Allow that with "setsebool -P allow_execmem on".'
  elif is_selinux_flag enforce 1 && is_selinux_flag booleans/deny_execmem 1; then
    say 'SELinux denies Node the memory for compiled code. Allow that with "setsebool -P deny_execmem off".'
  else
    say 'See its error above.'
  fi
}

# Points the service at the release, and restarts it if it is running.
install_service() {
  [ ! -f "$UNIT" ] || cp "$UNIT" "$work/unit"
  if systemctl --quiet is-active tsflannel 2>/dev/null; then was_active=yes; fi
  switching=yes
  "$release/bin/tsflannel" service install >"$work/report"
  switching='' created=''
}

restore_service() {
  if [ -f "$work/unit" ]; then
    ! cmp -s "$work/unit" "$UNIT" || return 0
    cp "$work/unit" "$UNIT.old" && mv "$UNIT.old" "$UNIT" || return 1
  elif [ -f "$UNIT" ]; then
    rm "$UNIT" || return 1
  fi
  systemctl daemon-reload 2>/dev/null || true
  [ -z "$was_active" ] || { systemctl restart tsflannel && warn 'The previous version is running again.'; }
}

# link TARGET PATH: replaces PATH atomically.
link() {
  mkdir -p "${2%/*}" && ln -sfn "$1" "$2.new" && mv -T "$2.new" "$2"
}

# Whether root's PATH or sudo's secure_path lacks the command, as on RHEL and SUSE with /usr/local/bin.
needs_link_in_usr_bin() {
  case :$callers_path: in *:"$prefix"/bin:*) ;; *) return 0 ;; esac
  grep -rhsE '^[[:space:]]*Defaults.*secure_path' /etc/sudoers /etc/sudoers.d /usr/etc/sudoers | grep -qvF "$prefix/bin"
}

link_release() {
  link "${release##*/}" "$BASE/current"
  link "$BASE/current/bin/tsflannel" "$prefix/bin/tsflannel"
  if needs_link_in_usr_bin; then
    link "$BASE/current/bin/tsflannel" /usr/bin/tsflannel 2>/dev/null ||
      warn "Cannot write to /usr/bin. If sudo does not find tsflannel, run it as $prefix/bin/tsflannel."
  fi
  if can_create "$prefix/share"; then
    (cd "$release" && find share -type f) | while read -r file; do link "$BASE/current/$file" "$prefix/$file"; done
  else
    warn "Cannot write to $prefix/share. The man pages and shell completions are in $BASE/current/share."
  fi
}

# Removes this script's links whose targets no longer exist.
remove_stale_links() {
  for place in /usr/bin/tsflannel "$prefix/bin/tsflannel" "$prefix/share/man/" "$prefix/share/bash-completion/" \
    "$prefix/share/zsh/" "$prefix/share/fish/"; do
    find "$place" -lname "$BASE/*" -xtype l -delete 2>/dev/null || true
  done
}

# is_release DIRECTORY: whether this script has unpacked it. Anything else beside the releases is the user's, and stays.
is_release() { say "${1##*/}" | grep -qxE '[0-9].*-[0-9a-f]{12}' && [ -f "$1/RELEASE" ]; }

# Renames a release before deleting it, so that a directory with a release's name is always complete.
discard() {
  mv -T "$1" "$work/discarded" && rm -rf "$work/discarded"
}

remove_other_releases() {
  # An agent that was started without the service may still run an older release.
  agent=$(readlink "/proc/$(cat /run/tsflannel/agent.pid 2>/dev/null)/exe" || true)
  for old in "$BASE"/[0-9]*; do
    is_release "$old" || continue
    [ "$old" = "$release" ] || [ "$(readlink -f "$old/bin/node")" = "$agent" ] || discard "$old"
  done
}

clean_up() {
  trap '' HUP INT TERM PIPE
  set +e
  if [ -n "$switching" ] && ! restore_service; then
    warn 'The previous version did not start again. See "journalctl -u tsflannel".'
  elif [ -n "$created" ]; then
    discard "$created"
  fi
  rm -rf "$work"
  rmdir "$BASE" 2>/dev/null
}

waited() { echo $(($(date +%s) - started)); }

# Sets report.
is_healthy() {
  left=$((wait_seconds - $(waited)))
  report=$("$release/bin/tsflannel" status --wait healthy --timeout "$((left < 1 ? 1 : left > 600 ? 600 : left))s" 2>&1)
}

# Does nothing on a host whose agent is not meant to run, such as a new one.
wait_until_healthy() {
  [ -n "$was_active" ] || systemctl --quiet is-enabled tsflannel || systemctl --quiet is-active tsflannel || return 0
  started=$(date +%s)
  until is_healthy; do
    [ "$(waited)" -lt "$wait_seconds" ] ||
      fail "$report" "tsflannel $version is installed, but the host is not healthy after $wait_seconds s. Fix that, then run this command again."
    sleep 1
  done
  say 'The host is healthy.'
}

# Fails wherever install_release would refuse this host, as far as that shows without the archive.
check() {
  check_host
  check_other_installations
  check_destination
  check_space
  ! lacks_library libstdc++.so.6 || require libstdc++.so.6
  if lacks_library libatomic.so.1; then
    has apt-get || require libatomic.so.1
    check_libatomic
  fi
  say 'tsflannel can be installed on this host.'
}

install_release() {
  check_host
  check_other_installations
  check_destination
  lock
  # The work directory is beside the releases: /tmp may be small or noexec, and files keep its SELinux label when moved.
  work=$BASE/.work created='' switching='' was_active=''
  trap clean_up EXIT
  trap 'exit 1' HUP INT TERM PIPE
  rm -rf "$work"
  mkdir -m 700 "$work"
  fetch_archive
  unpack
  if [ "$(readlink "$BASE/current")" = "${release##*/}" ] && grep -qsF "/${release##*/}/" "$UNIT"; then
    created=''
    link_release
    say "tsflannel $version is already installed."
  else
    install_service
    link_release
    say "Installed tsflannel $version."
    cat "$work/report"
  fi
  remove_other_releases
  remove_stale_links
  # shellcheck disable=SC2046 # one argument for each program
  set -- $(missing nft)
  [ $# = 0 ] || warn "The agent needs $*, which this host lacks. Install with: $(install_command "$@")"
  [ -z "$wait_seconds" ] || wait_until_healthy
}

uninstall() {
  [ -d "$BASE" ] || { say "Nothing to remove: $BASE does not exist."; return; }
  if grep -qs '^ExecStartPre=/usr/bin/env tsflannel' /etc/systemd/system/docker.service.d/tsflannel.conf; then
    fail "Docker's drop-in is from tsflannel 0.1.0, and Docker would not start without the program." \
      'Run "tsflannel docker-opts --format dropin --apply", then this script again.'
  fi
  lock
  # Leaves the service alone if it runs another installation.
  for release in "$BASE"/[0-9]*; do
    if is_release "$release" && grep -qsF "/${release##*/}/" "$UNIT"; then "$release/bin/tsflannel" service uninstall; fi
  done
  # The command is about to go, so nobody could repeat an interrupted removal.
  trap '' HUP INT TERM PIPE
  rm -rf "$BASE/current" "$BASE/current.new" "$BASE/.work"
  remove_stale_links
  work=$BASE/.work
  mkdir "$work"
  for release in "$BASE"/[0-9]*; do ! is_release "$release" || discard "$release"; done
  rmdir "$work"
  say 'Removed tsflannel.'
  rmdir "$BASE" 2>/dev/null || say "Kept $BASE, which has files that this script did not install. Move those that you need, then delete it."
}

source='' checksum='' wait_seconds='' prefix='' action=install_release
while [ $# -gt 0 ]; do
  case $1 in
    -h | --help) usage; exit ;;
    --check | --uninstall)
      [ $action = install_release ] || fail_usage 'Give only one of --check and --uninstall.'
      action=${1#--} ;;
    --sha256 | --sha256=*)
      case $1 in *=*) checksum=${1#*=} ;; *) [ $# = 1 ] || { shift; checksum=$1; } ;; esac
      case ${#checksum}:$checksum in
        64:*[!0-9a-fA-F]*) false ;;
        64:*) ;;
        *) false ;;
      esac || fail_usage '--sha256 needs 64 hexadecimal digits.' ;;
    --wait | --wait=*)
      case $1 in *=*) wait_seconds=${1#*=} ;; *) [ $# = 1 ] || { shift; wait_seconds=$1; } ;; esac
      case $wait_seconds in '' | 0* | *[!0-9]* | ?????*) fail_usage '--wait needs 1 to 9999 seconds.' ;; esac ;;
    --prefix | --prefix=*)
      case $1 in *=*) prefix=${1#*=} ;; *) [ $# = 1 ] || { shift; prefix=$1; } ;; esac
      case $prefix in /*) ;; *) fail_usage '--prefix needs an absolute path, such as /opt.' ;; esac ;;
    -*) fail_usage "Unknown option $1." ;;
    *) [ -z "$source" ] || fail_usage 'Give only one archive.'; source=$1 ;;
  esac
  shift
done
case $action:$source in
  install_release:)
    # From a pipe, $0 is the shell's name. The current directory is no default then: it may be one that anybody can write to.
    source=$(dirname -- "$0")
    [ "${0##*/}" = install.sh ] && [ -f "$source/SHA256SUMS" ] ||
      fail_usage 'Give the path or URL of an archive, or put the archive and SHA256SUMS beside install.sh.'
    [ -z "$(find "$source/." -prune -perm -002)" ] ||
      fail_usage "Anybody can write to $(cd -- "$source" && pwd). Move the release to a directory of your own, or give the path of the archive." ;;
  check:?* | uninstall:?*) fail_usage "--$action takes no archive." ;;
esac
if ! is_root; then
  [ "$action" = check ] || fail 'This script needs root. Run it with sudo.'
  PATH=/usr/local/sbin # the user's own programs do not concern root
fi

umask 022
callers_path=$PATH
export PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" LC_ALL=C
unset TAR_OPTIONS GZIP
choose_prefix
"$action" </dev/null
exit
}
