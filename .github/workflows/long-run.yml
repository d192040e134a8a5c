name: Long run
on:
  schedule:
    - cron: '17 2 * * 6'
  workflow_dispatch:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      pieces: ${{ steps.list.outputs.pieces }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: test/long.sh --list | jq -rRn '"pieces=\([inputs])"' >>"$GITHUB_OUTPUT"
  piece:
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        piece: ${{ fromJSON(needs.list.outputs.pieces) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Take Traefik from its image, because Debian has none
        if: matrix.piece == 'traefik' || matrix.piece == 'vm-rented-server'
        run: mkdir out && docker cp "$(docker create traefik:3):/usr/local/bin/traefik" out/traefik
      - uses: ./.github/actions/in-debian
        with:
          # verify.sh installs what the tests need.
          run: |
            deploy/verify.sh --full --project unit
            TSFLANNEL_TEST_TRAEFIK=$PWD/out/traefik test/long.sh ${{ matrix.piece }}
