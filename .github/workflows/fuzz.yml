name: fuzz

on:
  schedule:
    - cron: "17 2 * * 4"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # A failed search prints its seed or input into the job's log.
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # With a volume, the tests' data is not on the container's overlay.
      options: --privileged --init --volume /tmp
    steps:
      - run: apt-get update && apt-get install --yes ca-certificates git make
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      # The tests clone the repository, which git refuses if it belongs to another user.
      - run: chown -R root:root "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: make fuzz
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: fuzz
