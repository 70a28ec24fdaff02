name: Weekly

on:
  schedule:
    - cron: "43 8 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  hosts:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: fault-matrix
            minutes: 360
          - name: long-walk
            minutes: 150
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.minutes }}
    container:
      # See ci.yml for the reasons.
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/prepare
      - run: make test-all SUITES=${{ matrix.name }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.name }}
          path: target/test-all
