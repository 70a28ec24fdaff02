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
          # The other steps of `make chaos FULL=1` run every night, and would not fit into this job.
          - name: chaos-full
            arguments: chaos FULL=1 ONLY="measurements cells"
            minutes: 360
          - name: walk
            arguments: walk MINUTES=30
            minutes: 150
    runs-on: ubuntu-latest
    timeout-minutes: ${{ matrix.minutes }}
    container:
      # See ci.yml for the reasons.
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/prepare
      - run: make ${{ matrix.arguments }} MEASURE=
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.name }}
          path: target/chaos
