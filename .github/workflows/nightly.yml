name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      suites:
        description: Suites to run, separated by spaces; all if empty

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-latest
    timeout-minutes: 360
    container:
      # See ci.yml for the reasons.
      image: rust:1.95-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # The released versions are built from their commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: make test-all
        env:
          SUITES: ${{ inputs.suites }}
      - if: ${{ !cancelled() }}
        run: cat target/test-all/results.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: test-all
          path: target/test-all
