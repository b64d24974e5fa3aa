#!/usr/bin/env bash
# Usage: fuzz.sh TIME [PACKAGE...]
#
# Runs each fuzz target of the packages (default: all) for TIME, such as 45s.
set -euo pipefail
cd "$(dirname "$0")/.."
time=${1:-45s}
shift || true
go list -f '{{.ImportPath}} {{.Dir}}' "${@:-./...}" | while read -r package dir; do
  compgen -G "$dir/*_test.go" >/dev/null || continue
  sed -sn 's/^func \(Fuzz[A-Z][A-Za-z0-9_]*\)(.*/\1/p' "$dir"/*_test.go | while read -r target; do
    echo "== $package $target"
    # By default, minimizing one input can take a minute, which is longer than the whole run.
    go test "$package" -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 2s </dev/null
  done
done
