#!/bin/sh
# Creates the service users. It starts and restarts nothing, because a cluster must be upgraded
# one process at a time.
set -e
add_user() {
  getent group "$1" >/dev/null || groupadd --system "$1"
  getent passwd "$1" >/dev/null ||
    useradd --system --gid "$1" --home-dir "$2" --no-create-home --shell /usr/sbin/nologin "$1"
}
add_user pelorus /var/lib/pelorus
add_user pelorus-gateway /nonexistent
[ -d /var/lib/pelorus ] || install -d -m 700 -o pelorus -g pelorus /var/lib/pelorus
[ -d /etc/pelorus/certs ] || install -d -m 755 /etc/pelorus /etc/pelorus/certs
if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi
