# Notices changes in other projects that would break relupd, although its own code is the same.
name: Upstream

on:
  schedule:
    - cron: "29 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  upstream:
    name: ${{ matrix.suite }}
    strategy:
      fail-fast: false
      matrix:
        suite: [newest-otp, unmaintained]
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      # See ci.yml for the reasons.
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: make test-all SUITES=${{ matrix.suite }}
        env:
          REQUIRE_ADVISORIES: "true"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.suite }}
          path: target/test-all
