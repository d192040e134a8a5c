name: Release
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  test:
    uses: ./.github/workflows/test.yml
  draft:
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write
      packages: write
    env:
      REGISTRY: ${{ vars.RELEASE_REGISTRY }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 24
      - run: npm ci --ignore-scripts
      # The name of an image has no capital letters.
      - run: echo "RELEASE_IMAGE=${REGISTRY:?Set the repository variable RELEASE_REGISTRY}/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      - run: npm run release
      - name: Prepare to build for arm64
        run: |
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends qemu-user-static
          docker buildx create --use --driver docker-container
      # The folder is named after the version in package.json, so this fails for a tag that differs from it.
      - name: Build and start the image for each processor
        run: |
          for arch in amd64 arm64; do
            docker buildx build --load --platform "linux/$arch" --tag "tsflannel:$arch" \
              --file deploy/container/Dockerfile "out/${GITHUB_REF_NAME#v}"
            docker run --rm --pull never --platform "linux/$arch" "tsflannel:$arch" --version
          done
      - run: docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
        env:
          GH_TOKEN: ${{ github.token }}
      # The builder takes the tested layers from its cache.
      - name: Push the image
        run: |
          docker buildx build --push --platform linux/amd64,linux/arm64 --tag "$RELEASE_IMAGE" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --file deploy/container/Dockerfile "out/${GITHUB_REF_NAME#v}"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag "out/${GITHUB_REF_NAME#v}"/*
        env:
          GH_TOKEN: ${{ github.token }}
