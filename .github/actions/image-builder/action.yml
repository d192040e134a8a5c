name: Image builder
description: Lets Docker build and run images for x64 and arm64.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        sudo apt-get update
        sudo apt-get install --yes --no-install-recommends qemu-user-static
        docker buildx create --use --driver docker-container
