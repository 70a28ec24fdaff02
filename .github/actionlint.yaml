self-hosted-runner:
  # GitHub hosts this runner, but actionlint does not know it yet.
  labels: [ubuntu-26.04]
