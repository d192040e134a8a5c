# Turns a tag into the draft of a release. Publishing that draft starts image.yml.
name: Release
on:
  push:
    tags: ['v*']
permissions:
  contents: read
jobs:
  # The build runs the code of npm packages, so this job can neither write nor sign.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    env:
      REGISTRY: ${{ vars.RELEASE_REGISTRY }}
      DEBFULLNAME: ${{ vars.RELEASE_MAINTAINER_NAME }}
      DEBEMAIL: ${{ vars.RELEASE_MAINTAINER_EMAIL }}
    steps:
      - name: Check the repository's variables
        run: |
          : "${REGISTRY:?Set the repository variable RELEASE_REGISTRY}"
          : "${DEBFULLNAME:?Set the repository variable RELEASE_MAINTAINER_NAME}"
          : "${DEBEMAIL:?Set the repository variable RELEASE_MAINTAINER_EMAIL}"
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 26
      - name: Check the tag, and take its notes from the changelog
        run: |
          mkdir -p out/draft
          node deploy/publish/notes.mjs "$GITHUB_REF_NAME" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" >out/draft/notes.md
      - run: npm ci --ignore-scripts
      # The name of an image has no capital letters.
      - name: Build the release
        run: |
          RELEASE_IMAGE=$REGISTRY/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v} npm run release
          mv "out/${GITHUB_REF_NAME#v}" out/draft/files
      - name: Compare the bundled Node with Node's signed release
        run: |
          version=$(awk '!/^#/ { print $1; exit }' deploy/release/node.sha512)
          curl --fail --silent --show-error --location --proto =https --retry 3 \
            --create-dirs --output-dir out/node --remote-name-all \
            https://github.com/nodejs/release-keys/raw/HEAD/gpg/pubring.kbx \
            "https://nodejs.org/dist/v$version/"{SHASUMS256.txt.asc,"node-v$version-linux-"{x64,arm64}.tar.xz}
          deploy/publish/verify-node.sh out/draft/files out/node "$version"
      - uses: ./.github/actions/image-builder
      - name: Build and start the image, without pushing it
        run: deploy/publish/image.sh out/draft/files
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: draft
          path: out/draft
          if-no-files-found: error
          overwrite: true
  test:
    uses: ./.github/workflows/test.yml
  # The ways to install and upgrade, and the platforms that the regular suite lacks: Podman, Kubernetes and WireGuard.
  long-run:
    uses: ./.github/workflows/long-run.yml
    with:
      pieces: packages upgrade guides podman kubernetes guest
  draft:
    needs: [build, test, long-run]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      id-token: write
      attestations: write
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: draft
          path: out/draft
      - uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3.0.0
        with:
          subject-path: out/draft/files/*
      - run: deploy/publish/draft.sh "$GITHUB_REF_NAME" out/draft/files out/draft/notes.md
        env:
          GH_TOKEN: ${{ github.token }}
