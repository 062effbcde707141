# A tag vVERSION builds, tests and publishes the packages. A manual run builds and tests them, and publishes nothing.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  prepare:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      version: ${{ steps.source.outputs.version }}
      committed: ${{ steps.source.outputs.committed }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check the version
        id: source
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
        run: |
          version=$(.github/scripts/version.sh "$TAG")
          echo "version=$version" >> "$GITHUB_OUTPUT"
          echo "committed=$(git log -1 --format=%ct)" >> "$GITHUB_OUTPUT"

  # Packaging runs the binary, so each architecture is built natively. No cache is used, so that no other run can affect a release.
  build:
    needs: prepare
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The image and the ZooKeeper package are made of Debian's packages. Keep the version equal to rust-toolchain.toml.
    container: rust:1.95.0-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      - run: apt-get update -qq && apt-get install -qq -y --no-install-recommends mmdebstrap python3-pip rpm unzip zip
      - run: cargo xtask package
        env:
          SOURCE_DATE_EPOCH: ${{ needs.prepare.outputs.committed }}
          DEBFULLNAME: ${{ vars.DEBFULLNAME || 'taskd' }}
          DEBEMAIL: ${{ vars.DEBEMAIL || 'taskd@packages.invalid' }}
      - name: Keep one copy of the SDKs and of ZooKeeper, which suit both architectures
        if: runner.arch != 'X64'
        run: rm target/package/taskd[-_]worker-* target/package/taskd-zookeeper[-_]*
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ runner.arch }}
          path: target/package/taskd*
          if-no-files-found: error
          overwrite: true

  test:
    needs: [prepare, build]
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    env:
      VERSION: ${{ needs.prepare.outputs.version }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          sparse-checkout: .github
      - uses: actions/setup-node@v7
        with:
          node-version: 20
      - uses: actions/download-artifact@v8
        with:
          path: packages
          merge-multiple: true
      - name: Run tasks with the tarball, the wheels and the npm package
        run: .github/scripts/smoke-test.sh "$VERSION" packages
      - name: Run a task with the Debian package
        run: |
          trap 'sudo journalctl --no-pager -u taskd-node' ERR
          sudo apt-get install -y "./packages/taskd-node_$VERSION-1_$(dpkg --print-architecture).deb"
          sudo systemctl enable --now taskd-node
          timeout 60 sh -c 'until taskd cluster status --nodes; do sleep 1; done'
          test "$(sudo timeout 60 taskd task submit --wait -- id -un)" = taskd-task
      - name: Install the ZooKeeper package
        run: |
          sudo apt-get update -qq
          sudo apt-get install -y "./packages/taskd-zookeeper_$VERSION-1_all.deb"
          java -cp '/usr/share/taskd-zookeeper/lib/*' org.apache.zookeeper.version.VersionInfoMain
      - name: Run a task with the RPMs
        run: |
          for release in 8 9 10; do
            docker run --rm --init --volume "$PWD:/work:ro" "almalinux:$release" \
              /work/.github/scripts/rpm-test.sh "$VERSION" /work/packages
          done
      - name: Run a task with the image
        run: |
          trap 'docker logs node' ERR
          docker load --input "packages/taskd-$VERSION-linux-$(uname -m).oci.tar"
          docker run --detach --pull never --name node "localhost/taskd:$VERSION"
          timeout 60 sh -c 'until docker exec node taskd-ready; do sleep 1; done'
          test "$(timeout 60 docker exec node taskd task submit --wait -- id -un)" = taskd

  # Only this job can write to the repository and its registry, and it runs no code of the packages or their dependencies.
  publish:
    if: github.event_name == 'push'
    needs: [prepare, test]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: packages
          merge-multiple: true
      - run: sudo apt-get update -qq && sudo apt-get install -qq -y buildah
      - run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$GH_TOKEN"
          .github/scripts/publish.sh "$VERSION" packages "ghcr.io/${GH_REPO,,}"
        env:
          VERSION: ${{ needs.prepare.outputs.version }}
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
