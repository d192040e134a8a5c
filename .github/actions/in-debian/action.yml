name: In Debian
description: Runs a command as root on Debian, which the tests need. Hosted runners have Ubuntu, so this uses a container.
inputs:
  run:
    description: A line of the shell, run in the checkout.
    required: true
runs:
  using: composite
  steps:
    - shell: bash
      env:
        LINE: ${{ inputs.run }}
      # /tmp is a volume because the tests mount overlays there, which the kernel refuses on the container's own overlay.
      # User-Mode Linux keeps its memory in /dev/shm, which Docker would mount with noexec and 64 MB.
      run: |
        NODE=$(awk '!/^#/ { print $1; exit }' deploy/release/node.sha512)
        sudo modprobe br_netfilter
        docker run --rm --init --privileged --volume /tmp --tmpfs /dev/shm:exec --volume "$PWD:/repository" --workdir /repository \
          --env GIT_CONFIG_COUNT=1 --env GIT_CONFIG_KEY_0=safe.directory --env GIT_CONFIG_VALUE_0=/repository \
          "node:$NODE-bookworm" sh -ec "$LINE"
