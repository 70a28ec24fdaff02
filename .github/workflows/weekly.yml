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
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: make test-all SUITES=${{ matrix.name }}
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: ${{ matrix.name }}
          path: target/test-all

  package:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    # As for a release.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: make deb
      - uses: actions/upload-artifact@v7
        with:
          name: package
          path: target/deb/*.deb

  # The runner itself is the host, so this job has Ubuntu's kernel, AppArmor, systemd, needrestart and HAProxy.
  ubuntu:
    name: ${{ matrix.runner }}
    needs: package
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-26.04]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: package
      # Unlike a server's, the runner's /opt is writable by everyone.
      - run: sudo chmod 755 /opt
      - run: sudo apt-get -qq update
      - run: sudo -H chaos-tests/ubuntu/run.sh --disposable-machine relupd_*.deb
      - if: failure()
        run: sudo journalctl --no-pager --boot --unit 'relupd*'
