# Builds and checks the files of a release, and attaches them to the workflow run. Publishing them is a manual step.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04  # It includes Python, Docker and Helm.
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        part: [wheel, image, chart]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: scripts/release ${{ matrix.part }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: dist/
          if-no-files-found: error
