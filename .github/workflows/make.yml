# Runs one make command on Debian 12, the system that .ci/install-packages supports.
name: Make

on:
  workflow_call:
    inputs:
      arguments:
        description: The target, and any variables.
        type: string
        required: true
      programs:
        description: The programs to install. One of none, ci and all.
        type: string
        default: none

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: python:3.15-bookworm
      # The tests need an init process that reaps orphans, and Chromium needs shared memory.
      # Podman needs privileges, and a /tmp that is not on an overlay file system.
      options: --init --shm-size=2g ${{ inputs.arguments == 'test-containers' && '--privileged --volume /tmp' || '' }}
    env:
      LANG: C.UTF-8
      REQUIRE_SERVICES: "1"
    steps:
      - uses: actions/checkout@v7
        with:
          # tests/hosts/test_first_steps.py installs from a Git URL, which is unsafe with a shallow clone.
          fetch-depth: 0
          persist-credentials: false
      - name: Let Git read a checkout that another user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the servers and other programs
        if: inputs.programs != 'none'
        env:
          OPTION: ${{ inputs.programs == 'all' && '--all' || '' }}
        run: .ci/install-packages "$OPTION"
      - name: make ${{ inputs.arguments }}
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        run: echo "$ARGUMENTS" | xargs make
