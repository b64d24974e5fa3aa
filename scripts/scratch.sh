#!/usr/bin/env bash
# Usage: scratch.sh COMMAND...
#
# Runs COMMAND with a temporary TMPDIR in memory. Tests kill processes but never the host, so disk
# flushes only cost time. If TMPDIR is already set or memory is short, COMMAND runs unchanged.
set -euo pipefail
memory=/dev/shm
# In KiB. Two clusters of ten servers need 4 GiB for files and 4 GiB for processes. The rest keeps
# the agents from reporting low disk space.
wanted=$((12 << 20))

has_space() {
  [ -w $memory ] && [[ $(findmnt -no OPTIONS -T $memory) != *noexec* ]] &&
    [ "$(df -k --output=avail $memory | tail -n 1)" -ge $wanted ] &&
    [ "$(awk '/^MemAvailable:/ {print $2}' /proc/meminfo)" -ge $wanted ]
}

if [ -z "${TMPDIR:-}" ] && has_space; then
  TMPDIR=$(mktemp -d $memory/p.XXXX) # socket paths must be short
  # Two runs at once would otherwise reserve their ports separately, and choose the same ones.
  export TMPDIR PELORUS_PORT_LOCKS=/tmp
  trap 'rm -rf "$TMPDIR"' EXIT
  chmod 1777 "$TMPDIR"
fi
"$@"
