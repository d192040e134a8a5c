name: Long run
on:
  schedule:
    - cron: '17 2 * * 6'
  workflow_dispatch:
  workflow_call:
    inputs:
      pieces:
        description: The names of the pieces to run, separated by spaces.
        type: string
        required: true
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      pieces: ${{ steps.list.outputs.pieces }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 26
      - id: list
        shell: bash
        env:
          PIECES: ${{ inputs.pieces }}
        run: |
          [ -n "$PIECES" ] || PIECES=$(test/long.sh --list)
          xargs -n 1 <<<"$PIECES" | jq -rRn '"pieces=\([inputs])"' >>"$GITHUB_OUTPUT"
  piece:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        piece: ${{ fromJSON(needs.list.outputs.pieces) }}
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - name: Take Traefik, the current Compose and micromamba from their images, because Debian lacks them
        run: |
          mkdir out
          docker cp "$(docker create docker:cli):/usr/local/libexec/docker/cli-plugins/docker-compose" out/docker-compose
          docker cp "$(docker create traefik:3):/usr/local/bin/traefik" out/traefik
          docker cp "$(docker create mambaorg/micromamba:2.9.0):/bin/micromamba" out/micromamba
      - uses: ./.github/actions/in-debian
        with:
          run: |
            install out/micromamba /usr/local/bin
            TSFLANNEL_TEST_TRAEFIK=$PWD/out/traefik TSFLANNEL_TEST_COMPOSE=$PWD/out/docker-compose test/long.sh ${{ matrix.piece }}
