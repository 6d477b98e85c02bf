# What .ci/run does, as parallel jobs, with the quick tier on every supported Python and Django.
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
    name: Python ${{ matrix.python }}, Django ${{ matrix.django }}
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
        django: ["5.2", "6.0", "6.1"]
        exclude:
          - { python: "3.11", django: "6.0" }
          - { python: "3.11", django: "6.1" }
    uses: ./.github/workflows/make.yml
    with:
      arguments: test PYTHON_VERSION=${{ matrix.python }} DJANGO_VERSION=${{ matrix.django }}

  stages:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [ci-postgresql, ci-smoke, ci-mysql]
    uses: ./.github/workflows/make.yml
    with:
      arguments: ${{ matrix.target }}
      programs: ci
