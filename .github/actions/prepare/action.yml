name: Prepare the container
description: Provides what the Makefile cannot install.

runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    # deploy/setup.sh uses it for cargo-deny, cargo-nextest and actionlint.
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
