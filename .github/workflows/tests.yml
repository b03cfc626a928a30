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
  # As an ordinary user and without git history, on the oldest and the newest supported Python.
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: ${{ matrix.python }}
      - run: make test
        env:
          KVORUM_PYTHON: ${{ steps.python.outputs.python-path }}
      - if: failure() || cancelled()
        uses: ./.github/actions/keep-logs
        with:
          name: test-${{ matrix.python }}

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
