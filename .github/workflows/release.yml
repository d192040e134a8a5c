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
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - run: npm ci --ignore-scripts
      - run: npm run release
      # The folder is named after the version in package.json, so this fails for a tag that differs from it.
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag "out/${GITHUB_REF_NAME#v}"/*
        env:
          GH_TOKEN: ${{ github.token }}
