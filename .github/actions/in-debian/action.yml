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
      run: |
        sudo modprobe br_netfilter
        docker run --rm --init --privileged --volume "$PWD:/repository" --workdir /repository \
          --env GIT_CONFIG_COUNT=1 --env GIT_CONFIG_KEY_0=safe.directory --env GIT_CONFIG_VALUE_0=/repository \
          node:20-bookworm sh -ec "$LINE"
