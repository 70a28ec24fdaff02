name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # The test hosts run Debian 12, so the programs must be linked against its libc.
      image: rust:1.100-bookworm
      # The tests boot systemd hosts and mount loop devices.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: .ci/run
        env:
          REQUIRE_ADVISORIES: "true"
      - uses: actions/upload-artifact@v7
        if: ${{ !cancelled() }}
        with:
          name: ci
          path: |
            target/ci/report.json
            target/ci/*.log
            target/ci/tests/junit.xml

  # Finds Linux-only code in relupctl before a release does.
  macos:
    runs-on: macos-26
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - run: cargo clippy --locked -p relupctl --all-targets -- -D warnings
      - run: brew install age
      # Tests of the daemon and of the scripts for servers are compiled only on Linux.
      - run: cargo test --locked -p relupctl --no-fail-fast
