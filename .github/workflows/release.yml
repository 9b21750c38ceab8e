name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  checks:
    strategy:
      matrix:
        # The empty name means .ci/run.
        step: ["", console, fixed-seeds, handbook, interop-suite, jepsen-short, object-stores, packages, systemd]
    uses: ./.github/workflows/ci.yml
    with:
      nightly-step: ${{ matrix.step }}

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # Debian as root, where .ci/install-tools works. The version is the rust-version of Cargo.toml.
      image: rust:1.100-bookworm
      # podman mounts file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and git refuses it to the container's root.
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - name: Compare the tag with the version
        run: |
          version=$(deploy/version)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "The tag is $GITHUB_REF_NAME, but Cargo.toml has version $version. Tag the commit as v$version." >&2
            exit 1
          fi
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
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install tools
        run: |
          apt-get update -q
          apt-get install -qy --no-install-recommends gcc-aarch64-linux-gnu libc6-dev-arm64-cross
          rustup target add aarch64-unknown-linux-gnu
          rustup component add llvm-tools
          .ci/install-tools
      - run: deploy/release target/packages
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages

  # On machines that have built nothing, and with the images as containers.
  start:
    needs: build
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: target/packages
      - name: Install podman
        run: sudo apt-get update -q && sudo apt-get install -qy podman
      - run: testing/trials/try-release --podman target/packages

  # Only a maintainer sees a draft, and publishes it.
  draft:
    needs: [checks, start]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release create "$GITHUB_REF_NAME" ./* --repo "$GITHUB_REPOSITORY" --draft --verify-tag \
            --title "Trireme ${GITHUB_REF_NAME#v}" \
            --notes "Changes and upgrade steps: $GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md"
