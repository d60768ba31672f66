# Builds the packages of a tag. RELEASING.md has the steps before and after.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  dist:
    # Each architecture builds on its own kind of machine, because the training can't run under an emulator.
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    # On a newer system, the binary would need a newer C library.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Check that the tag is the workspace's version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup component add llvm-tools
      - name: Build the packages
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
        run: |
          : "${DEBFULLNAME:?set this repository variable}" "${DEBEMAIL:?set this repository variable}"
          cargo xtask dist --pgo
      - name: Check that the archive runs on the oldest supported glibc
        run: |
          tar --extract --file target/dist/rondel_*.tar.gz --directory "$RUNNER_TEMP" usr/bin/rondel
          xtask/packages/check-glibc "$RUNNER_TEMP/usr/bin/rondel"
      - uses: actions/upload-artifact@v4
        with:
          name: rondel-${{ github.ref_name }}-${{ matrix.architecture }}
          path: target/dist/rondel_*
          if-no-files-found: error
