#!/usr/bin/env bash
# Checks that proto/ is backward compatible with every release in RELEASES, which may be empty. A
# release that is missing from the Git history is skipped, or is an error if PELORUS_HISTORY is
# "required".
set -euo pipefail
cd "$(dirname "$0")/.."
while read -r version commit _; do
  if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
    echo "breaking: release $version is not in the Git history; run git fetch --unshallow" >&2
    [ "${PELORUS_HISTORY:-}" != required ] || exit 1
    continue
  fi
  go tool -modfile=tools/go.mod buf breaking --against ".git#ref=$commit" || {
    echo "breaking: proto/ is incompatible with release $version" >&2
    exit 1
  }
done <RELEASES
