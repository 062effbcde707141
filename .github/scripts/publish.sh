#!/usr/bin/env bash
# Usage: publish.sh VERSION DIRECTORY [IMAGE]
# Attaches the packages in DIRECTORY and their checksums to the release vVERSION of the repository GH_REPO.
# Also pushes the images of both architectures as IMAGE:VERSION.
# A repeated run completes an interrupted one, but never changes a complete release, whose checksums users may have recorded.
set -euo pipefail
version=$1
image=${3:-}
tag=v$version
summary=$(awk -v RS= -v version="$version" 'found { print; exit } $1 == "##" && $2 == version { found = 1 }' \
  "$(dirname "$0")/../../CHANGELOG.md" | paste -sd ' ')
changelog=$GITHUB_SERVER_URL/$GH_REPO/blob/$tag/CHANGELOG.md

cd "$2"
images=("taskd-$version"-linux-{x86_64,aarch64}.oci.tar)
packages=(
  "taskd-node_$version"-1_{amd64,arm64}.deb
  "taskd-zookeeper_$version-1_all.deb"
  "taskd-node-$version"-1.{x86_64,aarch64}.rpm
  "taskd-zookeeper-$version-1.noarch.rpm"
  "taskd-$version"-linux-{x86_64,aarch64}.tar.gz
  "${images[@]}"
  "taskd_node-$version"-py3-none-manylinux_*_{x86_64,aarch64}.whl
  "taskd_worker-$version-py3-none-any.whl"
  "taskd-worker-$version.tgz"
)
sha256sum "${packages[@]}" > SHA256SUMS

# Unlike `gh release view`, the list distinguishes a missing release from a failed request.
state=$(gh api --paginate "repos/$GH_REPO/releases" --jq ".[] | select(.tag_name == \"$tag\") |
  if (.draft | not) and any(.assets[]; .name == \"SHA256SUMS\" and .state == \"uploaded\") then \"complete\" else \"partial\" end")

case $state in
  *complete*)
    gh release download "$tag" --pattern SHA256SUMS --output - | diff - SHA256SUMS || {
      echo "error: $tag is already published, and these packages could not be matched to it; to change them, release a new version" >&2
      exit 1
    }
    echo "$tag is already published with these packages"
    exit
    ;;
  "")
    gh release create "$tag" --draft --verify-tag --title "taskd $version" \
      --notes "$summary See the [changelog]($changelog) for all changes and the upgrade notes."
    ;;
esac
gh release upload "$tag" --clobber "${packages[@]}"
if [[ -n $image ]]; then
  list=$(buildah manifest create "taskd-$version-$$")
  for archive in "${images[@]}"; do
    buildah manifest add "$list" "oci-archive:$archive"
  done
  buildah manifest push --all --rm "$list" "docker://$image:$version"
fi
# The checksums come last, because they mark the release as complete.
gh release upload "$tag" --clobber SHA256SUMS
gh release edit "$tag" --draft=false
