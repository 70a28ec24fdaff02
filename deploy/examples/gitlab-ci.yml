# Copy this into .gitlab-ci.yml. docs/guides/ci.md explains the variables; give SSH_KEY the type File.
deploy:
  # The release must be built on a system that is no newer than your hosts, so the tag names one: Debian 12.
  image: hexpm/elixir:1.20.5-erlang-29.1.3-debian-bookworm-20261123-slim
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  resource_group: deploy
  variables:
    GIT_DEPTH: "0"
  before_script:
    - apt-get update && apt-get install -y --no-install-recommends build-essential ca-certificates curl git openssh-client
    - mix local.hex --force && mix local.rebar --force
  script:
    - |
      mkdir -p ~/tools
      curl -fsSL "$RELUPCTL_URL" -o ~/tools/relupctl.tar.gz
      echo "$RELUPCTL_SHA256  $HOME/tools/relupctl.tar.gz" | sha256sum --check
      tar -xzf ~/tools/relupctl.tar.gz -C ~/tools relupctl
    # Pins the host keys.
    - |
      install -d -m 700 ~/.ssh
      (umask 077 && printf '%s\n' "$(tr -d '\r' <"$SSH_KEY")" >~/.ssh/deploy)
      printf '%s\n' "$SSH_KNOWN_HOSTS" | tr -d '\r' >~/.ssh/known_hosts
      printf '%s\n' 'IdentityFile ~/.ssh/deploy' 'StrictHostKeyChecking yes' >~/.ssh/config
      chmod 600 ~/.ssh/config
    - |
      ~/tools/relupctl deploy --yes --only-newer --wait
