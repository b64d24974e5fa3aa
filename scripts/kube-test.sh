#!/usr/bin/env bash
# Usage: kube-test.sh COMMAND...
#
# Builds the images that the tests in operator/e2e need, and runs COMMAND in the current directory
# on a new Kubernetes node. On a machine that cannot run the node, COMMAND runs without one, and
# those tests skip themselves. PELORUS_BIN names the binary for the images.
set -euo pipefail
directory=$PWD
cd "$(dirname "$0")/.."
status=0
scripts/kube-node.sh install >&2 || status=$?
case $status in
0) ;;
3) cd "$directory" && exec "$@" ;;
*) exit $status ;;
esac
{
  install -D "$PELORUS_BIN" bin/images/pelorus
  go -C operator build -o ../bin/images ./cmd/pelorus-operator
  for server in mariadb-10.11 mariadb-11.8 mysql-8.0 mysql-8.4; do
    IMAGE_BINARIES=bin/images IMAGE_CACHE=bin/images/layers scripts/image.sh bin/images $server
  done
} >&2
node=$PWD/scripts/kube-node.sh
cd "$directory"
exec "$node" run "$@"
