#!/usr/bin/env bash
# Usage: sbom.sh BINARY FILE
#
# Writes a CycloneDX SBOM with the Go modules that BINARY contains. CYCLONEDX names an installed
# cyclonedx-gomod.
set -euo pipefail
binary=$(realpath "${1:?usage: sbom.sh BINARY FILE}")
out=$(realpath -m "${2:?usage: sbom.sh BINARY FILE}")
cd "$(dirname "$0")/.."

# The tool is not in tools/go.mod, so that its dependencies do not affect the other tools.
cyclonedx=${CYCLONEDX:-go run github.com/CycloneDX/cyclonedx-gomod/cmd/cyclonedx-gomod@v1.10.0}
version=$(sed -n 's/^const Version = "\(.*\)"$/\1/p' internal/base/version/version.go)
$cyclonedx bin -json -std -version "v$version" -output "$out" "$binary"
