name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.head_ref || github.run_id }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    # This includes the build of the previous release if the cache lacks it.
    timeout-minutes: 90
    container:
      # The tests use Debian's ZooKeeper and Chromium. Keep the version equal to rust-toolchain.toml.
      image: rust:1.95.0-bookworm
      # The tests create network namespaces and mounts, and need an init process that reaps orphans.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The binaries of earlier releases are read from the history, or built from their commits.
          fetch-depth: 0
      # The container's user does not own the checkout, and Git would reject it.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The browser test needs a newer Node.js than Debian 12 has.
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      # actionlint and shellcheck are installed from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # With pip, cargo-nextest and cargo-deny are installed as binaries instead of being compiled.
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends python3-pip xz-utils
      - uses: actions/cache/restore@v5
        id: released
        with:
          path: target/released/built
          key: released-${{ hashFiles('tests/tooling/src/released/list.rs') }}
          restore-keys: released-
      - if: steps.released.outputs.cache-hit != 'true'
        run: cargo xtask released
      # Saved before the tests, so that a failure does not repeat the build.
      - if: steps.released.outputs.cache-hit != 'true'
        uses: actions/cache/save@v5
        with:
          path: target/released/built
          key: ${{ steps.released.outputs.cache-primary-key }}
      - run: .ci/run
