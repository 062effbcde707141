#!/bin/sh
# Copies the SDKs and the programs from the checkout $1, so that a build does not change them during the run.
# The directories `current` and `released` each receive their SDKs in `clients`, and the programs in `apps`.
# $2 is the binary of the Rust worker, and $3 the previous release's fixtures, relative to $1.
set -e
mkdir -p current released/clients
(cd "$1" && cp -r --parents tests/workers clients/python/src clients/typescript/dist clients/typescript/package.json \
    examples/workflows "$3/sdks.tar.gz" "$OLDPWD/current")
cp "$2" current/rust-worker
ln -s "$1/clients/typescript/node_modules" current/clients/typescript/
tar -xzf "$1/$3/sdks.tar.gz" --no-same-owner -C released/clients
for release in current released; do
    cp -r current/tests/workers/apps $release
    mkdir $release/apps/node_modules
    ln -s ../../clients/typescript $release/apps/node_modules/taskd-worker
done
