name: Tests

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    # Pushes and pull requests run the standard tier. The nightly run and manual runs test everything.
    runs-on: ubuntu-24.04
    # scripts/setup installs the servers from the packages of Debian 12.
    container:
      image: python:3.11-bookworm
      # --init reaps orphaned processes. --privileged allows the tests to create mount and network namespaces.
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: scripts/test
      # scripts/setup takes the S3 servers, Kubernetes, Helm and two container engines from conda-forge.
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: scripts/test --all

  macos:
    # On a Mac, scripts/test runs the README's examples, Ctrl-C and recovery with the installed wheel.
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - run: scripts/test
      - run: scripts/demo
