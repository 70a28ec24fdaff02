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
  suites:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        env:
          SUITES: ${{ inputs.suites }}
        run: |
          suites=${SUITES:-$(make --silent test-all LIST=1)}
          names=$(jq -cn --arg names "$suites" '[$names | scan("[a-z0-9-]+")] | unique')
          echo "names=$names" >>"$GITHUB_OUTPUT"

  # Together the suites take longer than the six hours that a job may run, so each has its own. The longest takes
  # about two hours on two cores, with its builds.
  test-all:
    needs: suites
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.suites.outputs.names) }}
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      # See ci.yml for the reasons.
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The released versions are built from their commits.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: make test-all
        env:
          SUITES: ${{ matrix.suite }}
      - if: ${{ !cancelled() }}
        run: grep -vF '| not run |' target/test-all/results.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: test-all-${{ matrix.suite }}
          path: target/test-all
