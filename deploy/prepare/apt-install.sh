#!/usr/bin/env bash
# apt-install.sh PACKAGE...: installs packages for the demo and the tests. Removes no package, and neither starts nor
# enables a service: Docker would change the machine's firewall, and the labs run their own engines in namespaces.
set -euo pipefail

policy=/usr/sbin/policy-rc.d
saved_policy=$policy.before-tsflannel

# Forbids this script's apt to start services. Every other apt gets the machine's own policy, so the file is harmless
# even if SIGKILL or a power cut leaves it behind.
forbid_service_starts() {
  if [ -e "$policy" ] || [ -L "$policy" ]; then mv "$policy" "$saved_policy"; fi
  install /dev/stdin "$policy" <<END
#!/bin/sh
[ -z "\$TSFLANNEL_INSTALLING" ] || exit 101
[ ! -x $saved_policy ] || exec $saved_policy "\$@"
END
  export TSFLANNEL_INSTALLING=1
}

restore_policy() {
  if grep -qs TSFLANNEL_INSTALLING "$policy"; then rm "$policy"; fi
  if [ -e "$saved_policy" ] || [ -L "$saved_policy" ]; then mv "$saved_policy" "$policy"; fi
}

# Prints the packages that apt would newly install. The line of an upgrade has the old version before the parenthesis.
list_new_packages() { apt-get install --simulate "$@" | sed -n 's/^Inst \([^ ]*\) (.*/\1/p'; }

# Disables the systemd units and init scripts of a package. Removes the links itself, because systemctl may be missing.
disable_services() {
  local file
  while read -r file; do
    case $file in
      */lib/systemd/system/*.*) find /etc/systemd/system -lname "*/${file##*/}" -delete ;;
      /etc/init.d/*) if compgen -G "/etc/rc?.d/S??${file##*/}" >/dev/null; then update-rc.d "${file##*/}" disable; fi ;;
    esac
  done < <(dpkg-query --listfiles "$1" 2>/dev/null)
}

clean_up() {
  trap '' INT TERM HUP
  set +e
  restore_policy
  for package in $new_packages; do disable_services "$package"; done
}

# Concurrent runs take turns, so that none restores the policy while another installs.
exec 9<"${policy%/*}"
flock 9

new_packages=''
trap clean_up EXIT
trap 'exit 1' TERM HUP # with a trap, bash waits for apt before it cleans up
restore_policy         # after a run that was killed
forbid_service_starts

export DEBIAN_FRONTEND=noninteractive
request=(-qq --yes --no-install-recommends --no-remove --no-upgrade "$@")
apt-get update -qq
new_packages=$(list_new_packages "${request[@]}")
# Waits for another apt to finish, because many machines run apt automatically.
apt-get install -o DPkg::Lock::Timeout=300 "${request[@]}" 9<&-
