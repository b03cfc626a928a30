name: soak

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    # Each job begins with the first builds.
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        # All of tests/soak/parts.py but `kubernetes`, whose kubelet has only run with cgroup v1. These runners have v2.
        part:
          - units
          - models
          - simulation
          - clients
          - releases
          - api
          - faults
          - member-states
          - sharing
          - members
          - operations
          - alerts
          - etcd-clients
          - etcd-suite
          - pip
          - packages
          - hosts
          - recoveries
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
      - run: make soak PART=${{ matrix.part }}
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: ${{ matrix.part }}
