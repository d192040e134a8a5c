# Builds the manual's site, which fails on a dead link. From the default branch it also publishes the site, once the
# repository has "GitHub Actions" as the source of its GitHub Pages.
name: Site
on:
  push:
    branches: ['**']
  pull_request:
  workflow_dispatch:
permissions:
  contents: read
concurrency:
  group: site-${{ github.ref }}
jobs:
  # The build runs the code of npm packages, so this job has no permission to write.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: read
      pages: read
    outputs:
      url: ${{ steps.pages.outputs.url }}
    steps:
      - name: Find the site's address
        id: pages
        if: github.ref == format('refs/heads/{0}', github.event.repository.default_branch)
        run: |
          if url=$(gh api "repos/$GITHUB_REPOSITORY/pages" --jq 'select(.build_type == "workflow").html_url'); then
            echo "url=$url" >>"$GITHUB_OUTPUT"
          else
            echo '::notice::The site is not published, because GitHub Pages is off or its settings cannot be read.'
          fi
        env:
          GH_TOKEN: ${{ github.token }}
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 26
      - run: npm run site
        env:
          SITE_URL: ${{ steps.pages.outputs.url }}
          SITE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        if: steps.pages.outputs.url
        with:
          path: out/site
  publish:
    needs: build
    if: needs.build.outputs.url
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ needs.build.outputs.url }}
    steps:
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
