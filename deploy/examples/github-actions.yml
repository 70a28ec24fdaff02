# Copy this to .github/workflows/deploy.yml. docs/guides/ci.md explains the secrets and variables.
name: Deploy

on:
  push:
    branches: [main]

permissions:
  contents: read

concurrency: deploy

jobs:
  deploy:
    # The release runs only on the processor that built it. For arm64 hosts, use ubuntu-24.04-arm.
    runs-on: ubuntu-latest
    # The release must be built on a system that is no newer than your hosts, so the tag names one: Debian 12.
    container: hexpm/elixir:1.20.5-erlang-29.1.3-debian-bookworm-20261123-slim
    steps:
      # Without git, the checkout would have no history.
      - run: apt-get update && apt-get install -y --no-install-recommends build-essential ca-certificates curl git openssh-client
      - run: mix local.hex --force && mix local.rebar --force
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - name: Install relupctl
        env:
          RELUPCTL_URL: ${{ vars.RELUPCTL_URL }}
          RELUPCTL_SHA256: ${{ vars.RELUPCTL_SHA256 }}
        run: |
          mkdir -p ~/tools
          curl -fsSL "$RELUPCTL_URL" -o ~/tools/relupctl.tar.gz
          echo "$RELUPCTL_SHA256  $HOME/tools/relupctl.tar.gz" | sha256sum --check
          tar -xzf ~/tools/relupctl.tar.gz -C ~/tools relupctl
      - name: Set up ssh, with pinned host keys
        env:
          SSH_KEY: ${{ secrets.SSH_KEY }}
          SSH_KNOWN_HOSTS: ${{ vars.SSH_KNOWN_HOSTS }}
        # ssh ignores HOME, which is another directory in a container job.
        run: |
          umask 077
          mkdir -p ~root/.ssh
          printf '%s\n' "$SSH_KEY" | tr -d '\r' >~root/.ssh/deploy
          printf '%s\n' "$SSH_KNOWN_HOSTS" | tr -d '\r' >~root/.ssh/known_hosts
          printf '%s\n' 'IdentityFile ~/.ssh/deploy' 'StrictHostKeyChecking yes' >~root/.ssh/config
      - name: Deploy
        env:
          RELUPCTL_IDENTITY_DATA: ${{ secrets.RELUPCTL_IDENTITY_DATA }}
          RELUPCTL_SSH: ${{ vars.RELUPCTL_SSH }}
        run: |
          git config --global --add safe.directory "$PWD"
          ~/tools/relupctl deploy --yes --only-newer --wait
