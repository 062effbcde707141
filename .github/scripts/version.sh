#!/usr/bin/env bash
# Usage: version.sh [TAG]
# Prints the version of the source tree. Fails if a package has another version, or if the tree cannot be released as TAG.
set -euo pipefail
cd "$(dirname "$0")/../.."
tag=${1:-}

fail() {
  echo "error: $*" >&2
  exit 1
}

require() {
  grep -qF "$2" "$1" || fail "$1 does not match the version in Cargo.toml; expected $2"
}

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
# Cargo, Debian and Python each spell a prerelease differently.
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "the version in Cargo.toml must be MAJOR.MINOR.PATCH, not \"$version\""
require clients/python/pyproject.toml "version = \"$version\""
require clients/python/pyproject.toml "taskd-node==$version;"
require clients/python/src/taskd_worker/__init__.py "__version__ = \"$version\""
require clients/typescript/package.json "\"version\": \"$version\""

if [[ -n $tag ]]; then
  [[ $tag == "v$version" ]] || fail "the tag is $tag, but the version in Cargo.toml requires v$version"
  grep -qxE "## $version( \([0-9-]+\))?" CHANGELOG.md || fail "CHANGELOG.md lacks $version, or marks it as unreleased"
fi
echo "$version"
