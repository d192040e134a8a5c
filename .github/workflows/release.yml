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
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 24
      - run: npm ci --ignore-scripts
      - run: npm run release
      # The folder is named after the version in package.json, so this fails for a tag that differs from it.
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag "out/${GITHUB_REF_NAME#v}"/*
        env:
          GH_TOKEN: ${{ github.token }}
