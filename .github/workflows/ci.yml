# What .ci/run does, as parallel jobs.
# The cases of tests/windows/portable also run natively on Windows and macOS.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [lint, lint-workflows, docs, dist]
    uses: ./.github/workflows/make.yml
    with:
      arguments: ${{ matrix.target }}

  quick:
    name: test
    uses: ./.github/workflows/make.yml
    with:
      arguments: test

  stages:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [ci-postgresql, ci-sqlite, ci-smoke, ci-mysql]
    uses: ./.github/workflows/make.yml
    with:
      arguments: ${{ matrix.target }}
      programs: ci

  native:
    name: ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [windows-latest, macos-latest]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 30
    defaults:
      run:
        shell: bash
    env:
      PYTHON: ${{ startsWith(matrix.system, 'windows') && '../env/Scripts/python' || '../env/bin/python' }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - name: Install distcron in a virtualenv
        run: |
          python -m venv --upgrade-deps ../env
          "$PYTHON" -m pip install --constraint constraints/default.txt . --group portable
      - name: Run the cases on SQLite
        run: |
          "$PYTHON" -P -m pytest -c tests/windows/portable/pytest.ini tests/windows/portable
