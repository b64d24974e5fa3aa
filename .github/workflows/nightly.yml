# The full tier with a new seed each night, the fuzzers, and a scan for known vulnerabilities. The
# area "matrix" runs on every tested server version.
name: nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  areas:
    runs-on: ubuntu-latest
    outputs:
      list: ${{ steps.areas.outputs.list }}
    steps:
      - uses: actions/checkout@v4
      - id: areas
        run: echo "list=$(scripts/test.sh areas | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  full:
    needs: areas
    strategy:
      fail-fast: false
      matrix:
        area: ${{ fromJSON(needs.areas.outputs.list) }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: golang:1.27-bookworm
      options: --init --privileged # see gate.yml
    env:
      PELORUS_HISTORY: required
      PELORUS_SERVERS: required
      AREA: ${{ matrix.area }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - name: Install micromamba, which provides MySQL 8 and the S3 server
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: make test-full AREA="$AREA"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-results-${{ matrix.area }}
          path: bin/test-results

  soak:
    strategy:
      fail-fast: false
      matrix:
        server: [mysql-8.4, mariadb-10.11]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: golang:1.27-bookworm
      options: --init
    env:
      PELORUS_HISTORY: required
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make soak DURATION=45m SERVER=${{ matrix.server }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: soak-${{ matrix.server }}
          path: /var/tmp/pelorus-TestSoak-*

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
      - run: scripts/fuzz.sh 45s
        env:
          PELORUS_TIER: unit
      - name: Keep the failing input
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-inputs
          path: "**/testdata/fuzz"

  vulnerabilities:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
      - run: make vulncheck
