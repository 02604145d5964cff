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
    # Pushes and pull requests run the standard tier. The nightly run and manual runs also run every part.
    runs-on: ubuntu-24.04
    # scripts/setup installs the servers from the packages of Debian 12.
    container:
      image: python:3.15-bookworm
      # --init reaps orphaned processes. --privileged allows the tests to create mount and network namespaces.
      options: --init --privileged
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/test

  list-parts:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "parts=$(scripts/test --parts | jq -Rnc '[inputs | split(" ")[0]]')" >>"$GITHUB_OUTPUT"

  part:
    needs: list-parts
    runs-on: ubuntu-24.04
    container:
      image: python:3.15-bookworm
      options: --init --privileged
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list-parts.outputs.parts) }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # scripts/setup takes the S3 servers, Kubernetes, Helm and two container engines from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: scripts/test --part ${{ matrix.part }}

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
          python-version-file: .python-version
      - run: scripts/test
      - run: scripts/demo
