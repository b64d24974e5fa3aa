#!/usr/bin/env bash
# Usage: dist.sh DIRECTORY ARCH...
#
# Builds a tar archive, a deb and an rpm for each Go architecture, and writes SHA256SUMS.
# DIST_BINARY names a binary to package instead of building one. NFPM names an installed nfpm.
# If DIST_SBOM is set, each binary also gets an SBOM from sbom.sh.
set -euo pipefail
umask 022
mkdir -p "${1:?usage: dist.sh DIRECTORY ARCH...}"
out=$(realpath "$1")
shift
cd "$(dirname "$0")/.."
root=$PWD

# nfpm is not in tools/go.mod, so that its many dependencies do not affect the other tools.
nfpm=${NFPM:-go run github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.45.2}
VERSION=$(sed -n 's/^const Version = "\(.*\)"$/\1/p' internal/base/version/version.go)
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export VERSION ARCH SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for ARCH in "$@"; do
  name=pelorus-$VERSION-linux-$ARCH
  stage=$work/$name
  mkdir -p "$stage/doc"
  if [ -n "${DIST_BINARY:-}" ]; then
    cp "$DIST_BINARY" "$stage/pelorus"
  else
    CGO_ENABLED=0 GOOS=linux GOARCH=$ARCH go build -trimpath -ldflags=-w -o "$stage/pelorus" ./cmd/pelorus
  fi
  if [ -n "${DIST_SBOM:-}" ]; then
    scripts/sbom.sh "$stage/pelorus" "$out/$name.cdx.json"
  fi
  cp -r packaging/systemd packaging/prometheus packaging/grafana packaging/*.sh "$stage"
  cp -r LICENSE ./*.md docs "$stage/doc"
  chmod -R u=rwX,go=rX "$stage"
  tar -C "$work" --sort=name --owner=0 --group=0 --mtime="@$SOURCE_DATE_EPOCH" -czf "$out/$name.tar.gz" "$name"
  for format in deb rpm; do
    (cd "$stage" && $nfpm package --config "$root/packaging/nfpm.yaml" --packager $format --target "$out")
  done
done
cd "$out"
sha256sum pelorus[-_]"$VERSION"[-_]* >SHA256SUMS
