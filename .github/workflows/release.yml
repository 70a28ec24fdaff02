name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
      - if: github.ref_type == 'tag'
        run: ./deploy/install/version.sh "$GITHUB_REF_NAME"

  check:
    needs: version
    runs-on: ubuntu-latest
    timeout-minutes: 240
    container:
      # See ci.yml for the reasons.
      image: rust:1.100-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The previous version is built from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: make release-check
        env:
          REQUIRE_ADVISORIES: "true"
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: release-check
          path: |
            target/release-check/report.json
            target/release-check/*.log
            target/ci/*.log

  linux:
    needs: version
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    # The package must run on Debian 12.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: ./.github/actions/prepare
      - run: make dist
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/artifacts

  macos:
    needs: version
    strategy:
      matrix:
        architecture: [aarch64, x86_64]
    # The program for Intel processors is cross-compiled, and started under Rosetta.
    runs-on: macos-26
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - run: rustup target add ${{ matrix.architecture }}-apple-darwin
      - run: ./deploy/dist.sh
        env:
          MACOS_ARCHITECTURE: ${{ matrix.architecture }}
      - if: matrix.architecture == 'x86_64'
        run: sudo softwareupdate --install-rosetta --agree-to-license
      - name: Start the program in the tarball
        run: |
          tar -xzf target/artifacts/relupctl-*.tar.gz -C "$RUNNER_TEMP"
          "$RUNNER_TEMP/relupctl" --version | grep -F "$(./deploy/install/version.sh)"
          "$RUNNER_TEMP/relupctl" setup --help
      - uses: actions/upload-artifact@v7
        with:
          name: macos-${{ matrix.architecture }}
          path: target/artifacts

  # Only a tag that has passed the release check is published.
  publish:
    if: github.ref_type == 'tag'
    needs: [check, linux, macos]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: built
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          mkdir files
          cp built/*/relup* files
          cat built/*/SHA256SUMS >files/SHA256SUMS
          address=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          ./deploy/install/make-installer.sh files "$address"
          printf 'To install relupctl:\n\n    curl -fsSL %s/install.sh | sh\n\nSee CHANGELOG.md.\n' "$address" >notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md files/*
