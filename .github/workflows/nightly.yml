# The tiers that are too long for every change, and CI's tests with the newest libraries and in a new order.
name: Nightly

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tiers:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target:
          - matrix-sqlite
          - matrix-postgresql
          - matrix-mariadb
          - matrix-mysql
          - matrix-separate
          - matrix-newest-servers
          - test-system
          - test-hosts
          - test-containers
          - test-browser
          - test-windows
          - test-storm
          - test-scale
    uses: ./.github/workflows/make.yml
    with:
      arguments: ${{ matrix.target }}
      programs: all

  versions:
    name: versions-newest
    uses: ./.github/workflows/make.yml
    with:
      arguments: versions-newest

  shuffled:
    name: The quick tier in a new order
    uses: ./.github/workflows/make.yml
    with:
      arguments: test SEED=${{ github.run_number }}
