# Runs .ci/run on a hosted repository. The checks themselves are in that script, so that they also run anywhere else.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  # Runs what runs each night, as before a release.
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    name: .ci/run ${{ matrix.option }}
    strategy:
      # A new advisory must not cancel the tests.
      fail-fast: false
      matrix:
        option: ${{ fromJSON(contains(fromJSON('["push", "pull_request"]'), github.event_name) && '[""]' || '["--all", "--advisories"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.option == '--all' && 360 || 120 }}
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems and create networks, and somebody must reap the processes that they kill.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The checks of upgrades take the last release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version-file: participant/go/go.mod
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install what .ci/run expects
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          curl --fail --silent --show-error --location \
            https://archive.apache.org/dist/maven/maven-3/3.10.3/binaries/apache-maven-3.10.3-bin.tar.gz | tar -xz -C /opt
          ln -s /opt/apache-maven-3.10.3/bin/mvn /usr/local/bin/mvn
      - run: .ci/run ${{ matrix.option }}
