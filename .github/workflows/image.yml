# Pushes the image once a release is published. It is built from the Debian packages that users download.
name: Image
on:
  release:
    types: [published]
permissions:
  contents: read
jobs:
  push:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - name: Download the release, and verify that the tag's workflow has built it
        run: |
          gh release download "$GITHUB_REF_NAME" --dir out/files
          cd out/files
          gh attestation verify SHA256SUMS --repo "$GITHUB_REPOSITORY" --source-ref "$GITHUB_REF"
          sha256sum --check --strict SHA256SUMS
      - uses: ./.github/actions/image-builder
      - name: Push the image under the name that the release's manifests have
        id: image
        run: |
          image=$(sed -n 's/^ *image: //p' out/files/compose.yaml)
          docker login "${image%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          digest=$(deploy/publish/image.sh out/files "$image")
          printf 'name=%s\ndigest=%s\n' "${image%:*}" "$digest" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@977bb373ede98d70efdf65b84cb5f73e068dcc2a # v3.0.0
        with:
          subject-name: ${{ steps.image.outputs.name }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
