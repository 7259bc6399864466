#!/usr/bin/env bash
# Builds the images that the tests run, without a registry.
#
#   images.sh PROGRAM FOLDER     as root; PROGRAM is a built `rollcall`
#
# FOLDER/rollcall.tar has the chart's version as a tag, and `next` for upgrades. FOLDER/pause.tar is the sandbox of a pod.
set -euo pipefail
program=${1:?the program is missing}
folder=${2:?a folder is missing}
repository=$(realpath "$(dirname "$0")/../..")
version=$(sed -n 's/^appVersion: //p' "$repository/helm/rollcall/Chart.yaml")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$folder"

# The repository may belong to another user.
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0=$repository
strip -o "$work/rollcall" "$program"
"$repository/packaging/rootfs" "$work/rollcall" "$work/root"
"$repository/packaging/image" "$work/layout" "$version" "$(dpkg --print-architecture)=$work/root" >/dev/null
skopeo copy --quiet --additional-tag rollcall:next "oci:$work/layout:$version" "docker-archive:$folder/rollcall.tar:rollcall:$version"

buildah=(buildah --storage-driver vfs --root "$work/graph" --runroot "$work/run")
pause=$("${buildah[@]}" from scratch)
"${buildah[@]}" copy --quiet "$pause" "$(realpath "$(command -v catatonit)")" /pause
"${buildah[@]}" config --entrypoint '["/pause", "-P"]' --user 65535 "$pause"
"${buildah[@]}" commit --quiet "$pause" "docker-archive:$folder/pause.tar:localhost/pause:1" >/dev/null
