#!/usr/bin/env bash
# Usage: test.sh unit|gate|full|long [AREA...]
#
# Runs one tier of tests and ends with the line "N passed, N failed, N skipped".
# An area is one of the names below or a package pattern such as ./internal/topo/...
# Each test declares its tier with internal/base/testenv. "test.sh packages [AREA...]" only lists the
# packages of the areas, and "test.sh areas" their names. "test.sh status [AREA...]" summarizes the
# recorded results of the full tier.
#
# PELORUS_SERVER names a version of server.sh that replaces the default server of its flavor.
# In the full tier, BUDGET limits the duration of the run, and RUN selects tests by name.
set -euo pipefail
cd "$(dirname "$0")/.."

declare -A areas=(
  [sql]="./internal/sql/... ./internal/mysql/... ./test/conformance/server ./test/sqlfuzz/..."
  [gateway]="./internal/gateway/... ./test/conformance/drivers ./test/conformance/apps
    ./test/e2e/replicas ./test/e2e/users ./test/e2e/insight/... ./internal/insight/... ./internal/support ./examples/..."
  [txn]="./internal/redo ./internal/gateway/txn ./internal/gateway/deadlock ./internal/agent/txresolver ./test/e2e/txn"
  [agent]="./internal/agent/..."
  [failover]="./internal/orch/... ./test/e2e/failover/..."
  [fault]="./test/fault"
  [chaos]="./test/chaos"
  [sim]="./test/sim/..."
  [movement]="./test/e2e/advisor ./internal/move/... ./internal/ops/movement/... ./internal/changes/tailer
    ./internal/ops/verify ./internal/ops/changefeed ./test/e2e/movement/...
    ./test/e2e/manyshards ./test/e2e/databases"
  [import]="./internal/move/external ./test/e2e/imports"
  [onlineddl]="./internal/move/shadow ./internal/ops/onlineddl ./test/e2e/onlineddl ./test/e2e/placement
    ./internal/ops/trash ./test/e2e/trash"
  [backup]="./internal/backup/... ./internal/storage
    ./internal/agent/backups ./internal/ops/backups ./test/e2e/backup"
  [rehearsal]="./internal/insight/rehearsal/... ./internal/gateway/mirror ./test/e2e/rehearsal"
  [overload]="./internal/gateway/overload/... ./test/e2e/overload"
  [undo]="./internal/changes/undo/... ./internal/agent/cascades ./test/e2e/undo ./test/e2e/batches"
  [binlog]="./internal/changes/mergedlog/... ./internal/ops/binlogs/... ./internal/gateway/binlogdump ./test/e2e/binlog"
  [declared]="./internal/deploy/spec ./internal/deploy/provider/... ./test/sim/declared ./test/e2e/declared"
  [matrix]="./test/e2e/matrix"
  [console]="./internal/control/web ./test/e2e/console"
  [upgrade]="./test/e2e/upgrade ./test/e2e/deploy"
  [control]="./internal/cli ./internal/control/... ./internal/deploy/devcluster/... ./internal/topo/...
    ./internal/workflow/... ./test/e2e/slow ./test/harness/... ./internal/security/... ./test/e2e/tls"
)

fail() {
  echo "test.sh: $*" >&2
  exit 2
}

tier=${1:-}
case $tier in
unit | gate) seed=1 timeout=20m ;;
full | status) seed=$((RANDOM + 1)) timeout=60m ;;
long) seed=$((RANDOM + 1)) timeout=12h ;;
packages) ;;
areas) printf '%s\n' "${!areas[@]}" kubernetes rest | sort; exit ;;
*) fail "usage: test.sh unit|gate|full|long [AREA...]" ;;
esac
shift

# list PATTERN...: prints the packages that have tests.
list() {
  go list -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' "$@" | sed "s|^$(go list -m)|.|"
}

# The area kubernetes is the module in operator/. It takes minutes to compile, so the lower tiers
# include it only if it is named.
kubernetes=false
if [[ $# = 0 && $tier =~ full|long|status ]]; then kubernetes=true; fi
patterns=
if [ $# = 0 ]; then patterns=./...; fi
for area in "$@"; do
  if [ "$area" = kubernetes ]; then
    kubernetes=true
    continue
  fi
  if [ "$area" = rest ]; then # the packages of no other area, so that the areas cover all tests
    patterns+=" $(list ./... | grep -vxFf <(list ${areas[*]}))"
    continue
  fi
  [[ $area == ./* || -n ${areas[$area]:-} ]] ||
    fail "unknown area \"$area\"; use a package pattern or one of: ${!areas[*]} kubernetes rest"
  patterns+=" ${areas[$area]:-$area}"
done
packages=${patterns:+$(list $patterns)}
if [ "$tier" = packages ]; then
  echo "$packages"
  exit
fi

export PELORUS_TIER=$tier PELORUS_SEED=${PELORUS_SEED:-$seed}
export RAPID_SEED=$PELORUS_SEED RAPID_NOFAILFILE=true
# The race detector otherwise waits one second at the end of each package.
export GORACE=${GORACE:-atexit_sleep_ms=0}
# The compiler, the linker and the processes of a cluster all spend less time collecting garbage.
export GOGC=${GOGC:-300}

# MySQL 8.4 is the default, because most users run it. Where it cannot be installed, the tests fall
# back to MySQL 9. The variable also reaches the commands that the tests start.
if [ -z "${PELORUS_MYSQLD:-}" ] && default=$(scripts/server.sh --installed mysql-8.4 2>/dev/null); then
  export PELORUS_MYSQLD=$default
fi
case ${PELORUS_SERVER:-} in
'') ;;
mariadb-*) PELORUS_MARIADBD=$(scripts/server.sh "$PELORUS_SERVER"); export PELORUS_MARIADBD ;;
*) PELORUS_MYSQLD=$(scripts/server.sh "$PELORUS_SERVER"); export PELORUS_MYSQLD ;;
esac

# TEST_P is the number of packages that run at once. The default suits two cores. The gate's
# clusters are small and often wait for a timer, which leaves room for a third package.
parallel=${TEST_P:-2}
if [ "$tier" = gate ]; then parallel=${TEST_P:-3}; fi
none='^$'
# These packages are CPU-bound and start no goroutines (test/arch checks that), so the race detector
# would only slow them down.
pure='^./internal/(gateway/overload|orch/(analysis|decision)|sql/.*)$'
# These packages saturate the machine or need short leases, so they run one at a time.
exclusive='^./test/(chaos|fault|sim|e2e/deploy|e2e/manyshards|e2e/matrix|e2e/overload|e2e/slow|e2e/upgrade|e2e/txn)$'
# These tests send thousands of statements to real servers and compare the results. The gate runs
# them without the race detector, and the higher tiers with it.
comparisons='Test(Catalog|Constraints|Differential|IndexDDL|Insert|Modify|OneRowCosts|RandomTransactions)'
case $tier in
unit) exclusive=$none packages=$(grep -vE '^./(examples|test/(chaos|e2e|fault|conformance))' <<<"$packages") ||
  fail "the selected packages have no unit tests" ;;
gate) exclusive='^./test/fault$' ;;
long) exclusive='^./(test|examples)/' pure=$none ;;
esac

# is_above_gate PACKAGE: succeeds if the first statement of every test requires a higher tier.
is_above_gate() {
  awk 'first && !/^\ttestenv\.Require\(t, testenv\.(Full|Long)\)/ { found = 1 }
    { first = /^func (Test|Fuzz|Example)/ && !/^func TestMain\(/ }
    END { exit (found || first) }' "$1"/*_test.go
}

# The whole gate leaves out the packages that it would link only to skip their tests. It also leaves
# out test/arch, which "make test" has just run as a part of lint.
if [[ $tier = gate && $# = 0 ]]; then
  packages=$(for package in $packages; do
    if [ "$package" != ./test/arch ] && ! is_above_gate "$package"; then echo "$package"; fi
  done)
fi

# series FLAVOR BINARY: prints a name such as mysql-8.4.
series() { echo "$1-$("$2" --no-defaults --version | sed -E 's/.* Ver ([0-9]+\.[0-9]+).*/\1/')"; }

# full_tier FLAG...: hands the selected packages to test/fulltier, which keeps a record of each test.
full_tier() {
  local mysql mariadb package
  mysql=$(series mysql "${PELORUS_MYSQLD:-$(scripts/server.sh --installed mysql-9)}")
  mariadb=$(series mariadb "${PELORUS_MARIADBD:-$(PATH=$PATH:/usr/sbin:/usr/libexec command -v mariadbd)}")
  {
    for package in $packages; do
      if [[ $package =~ $exclusive ]]; then
        echo "$package alone"
      elif [[ $package =~ ^./(test|examples)/|$pure ]]; then
        echo "$package"
      else
        echo "$package race"
      fi
    done
    if $kubernetes; then
      find ./operator -name '*_test.go' -not -path './operator/e2e/*' -printf '%h\n' | sort -u
      echo "./operator/e2e alone wrapper=$PWD/scripts/kube-test.sh"
    fi
  } | go run ./test/fulltier -servers "$mysql,$mariadb" "$@"
}

if [ "$tier" = status ]; then
  full_tier -status
  exit
fi

echo "PELORUS_TIER=$tier PELORUS_SEED=$PELORUS_SEED"
results=bin/test-results
mkdir -p "$results"
rm -f "$results"/*.json
if [ "$tier" != unit ]; then
  export PELORUS_BIN=$PWD/bin/pelorus-test
  go build -o "$PELORUS_BIN" ./cmd/pelorus
fi

# run NAME INCLUDE EXCLUDE FLAG...: tests the selected packages that match the regular expression
# INCLUDE and do not match EXCLUDE.
status=0
run() {
  local name=$1 selected
  selected=$(grep -E "$2" <<<"$packages" | grep -vE "$3") || return 0
  shift 3
  go tool -modfile=tools/go.mod gotestsum --format pkgname --format-icons text \
    --hide-summary skipped --jsonfile "$results/$name.json" \
    -- -vet=off -count=1 -timeout "$timeout" "$@" $selected || status=1
}

# defining NAMES: prints a regular expression for the packages in internal/ that have such a test.
defining() {
  echo "^($(grep -rlE --include='*_test.go' "^func ($1)\(" ./internal | xargs dirname | sort -u | paste -sd '|'))\$"
}

run_by_package() {
  # The race detector distorts allocations, so tests that measure memory run again without it.
  local plain='TestFootprint[A-Za-z0-9_]*' skipped=
  if [ "$tier" = gate ]; then
    plain+="|$comparisons"
    skipped="^$comparisons\$"
  fi
  run internal . "^./(test|examples)/|$pure" -p "$parallel" -race -skip="$skipped"
  run pure "$pure" "$none" -p "$parallel"
  run plain "$(defining "$plain")" "$pure" -p "$parallel" -run "^($plain)\$"
  run clusters '^./(test|examples)/' "$exclusive" -p "$parallel"
  run exclusive "$exclusive" "$none" -p 1
  if $kubernetes; then
    local on_node=()
    if [ "$tier" = long ]; then on_node=(scripts/kube-test.sh); fi
    go -C operator vet ./...
    go tool -modfile=tools/go.mod gotestsum --format testname --hide-summary skipped \
      --jsonfile "$results/kubernetes.json" --raw-command \
      -- "${on_node[@]}" go -C operator test -json -vet=off -count=1 -timeout "$timeout" ./... || status=1
  fi
}

if [ "$tier" = full ]; then
  full_tier -budget "${BUDGET:-0}" -run "${RUN:-}" -parallel "$parallel" -timeout "$timeout" \
    -events "$results/full.json" || status=1
else
  run_by_package
fi

[ $status = 0 ] || echo "To repeat the random choices of this run, set PELORUS_SEED=$PELORUS_SEED"
cat "$results"/*.json | go run ./test/tally
exit $status
