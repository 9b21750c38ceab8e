name: CI

on:
  pull_request:
  push:
    branches: [main]
  # A release runs the same checks.
  workflow_call:
    inputs:
      nightly-step:
        description: A step of .ci/nightly to run instead of .ci/run
        type: string
        required: false

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ inputs.nightly-step }}
  cancel-in-progress: true

jobs:
  checks:
    if: ${{ inputs.nightly-step != 'chart' }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.nightly-step && 350 || 120 }}
    container:
      # Debian as root, where .ci/run installs its own tools. The version is the rust-version of Cargo.toml.
      image: rust:1.100-bookworm
      # The fault tests make network namespaces and mount file systems.
      options: --privileged --init
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      # Brokers delete messages when their disk is 75 % full, and the runner's nearly is.
      - name: Free disk space
        run: find /unused -mindepth 2 -delete
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # Some checks build earlier releases.
          fetch-depth: 0
      # The checkout belongs to the runner's user, and git refuses it to the container's root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: Swatinem/rust-cache@v2
        with:
          shared-key: checks
          cache-directories: /root/.m2/repository
          save-if: ${{ github.event_name == 'push' && github.ref == 'refs/heads/main' }}
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install what .ci/run takes for granted
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends systemd
      - if: ${{ !inputs.nightly-step }}
        run: .ci/run
      - if: ${{ inputs.nightly-step }}
        env:
          STEP: ${{ inputs.nightly-step }}
        run: .ci/nightly "$STEP"
      # What a seed or the job's log cannot bring back.
      - if: ${{ failure() }}
        uses: actions/upload-artifact@v7
        with:
          name: failed-${{ inputs.nightly-step || 'checks' }}
          path: |
            jepsen/results
            target/fuzz/*-crash-*
            target/fuzz/*-oom-*
            target/fuzz/*-timeout-*
          if-no-files-found: ignore

  # Not in a container, because kind needs the runner's Docker and /lib/modules. The runner also has Podman and Helm.
  chart:
    if: ${{ inputs.nightly-step == 'chart' }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    steps:
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The trial upgrades from earlier releases.
          fetch-depth: 0
      - uses: actions/setup-java@v6
        with:
          distribution: temurin
          java-version: 25
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/install-maven
      - run: .ci/nightly chart

  # For development only, so a release does not wait for it.
  macos:
    if: ${{ github.workflow == 'CI' }}
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: Swatinem/rust-cache@v2
      - run: cargo run --locked -- --demo
      - run: TRIREME_TEST_EXHAUSTIVE=1 cargo test --locked -p disk -p store
