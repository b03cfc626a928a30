name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  # As an ordinary user and without git history.
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version-file: .python-version
      - run: make test
        env:
          KVORUM_PYTHON: ${{ steps.python.outputs.python-path }}
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: test

  # The tests mount file systems, create network namespaces, and build earlier releases from the history.
  integration:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: debian:12
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install --yes ca-certificates git make
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make integration
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: integration

  # The artifact is what actions/deploy-pages publishes.
  site:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
      - run: make site
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/site
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: site
