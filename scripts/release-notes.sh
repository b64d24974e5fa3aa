#!/usr/bin/env bash
# Usage: release-notes.sh VERSION
#
# Prints the section of CHANGELOG.md for a release. It fails if there is none, or if the checkout
# would build another version, so that a misplaced tag publishes nothing.
set -euo pipefail
cd "$(dirname "$0")/.."
version=${1:?usage: release-notes.sh VERSION}
fail() {
  echo "release-notes: $*" >&2
  exit 1
}

built=$(sed -n 's/^const Version = "\(.*\)"$/\1/p' internal/base/version/version.go)
[ "$built" = "$version" ] || fail "this commit builds $built, not $version; tag the commit that RELEASES names"
notes=$(awk -v version="$version" '/^## / {selected = $2 == version; next} selected' CHANGELOG.md)
[ -n "$notes" ] || fail "CHANGELOG.md has no section for $version; add one"
echo "$notes"
