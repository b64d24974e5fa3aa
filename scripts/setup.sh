#!/usr/bin/env bash
# Usage: setup.sh server|bench|all|versions|apps|java|npm|browser|s3|prometheus|haproxy|faults
#
# Installs missing packages from the Debian or Ubuntu archive. Go must already be installed.
#   server   MariaDB, unless a server is installed; enough for "pelorus up" and "make demo"
#   bench    also MySQL, MySQL Router and sysbench
#   all      the gate's servers, and the clients, drivers, ORMs and promtool that the tests run
#   versions every tested server version; see server.sh
#   apps     WordPress and MediaWiki, unpacked into bin/apps, their PHP modules, and Django
#   java     a JDK and MariaDB Connector/J
#   npm      the npm packages of the web console
#   browser  also Chromium, for its tests
#   s3       SeaweedFS, an S3 server that Debian lacks, from conda-forge into bin/s3
#   prometheus  a Prometheus server for the tests of the dashboards, unpacked into bin
#   haproxy  the load balancer for the tests of the PROXY protocol
#   faults   the tools with which tests simulate power losses and clock jumps
# An ordinary user needs sudo only for apt-get.
set -euo pipefail
cd "$(dirname "$0")/.."
what=${1:-all}

# Use the distribution's interpreters. Those of a version manager do not see its modules.
has() { PATH=/usr/local/sbin:/usr/sbin:/sbin:$PATH command -v "$1" >/dev/null 2>&1; }
python_has() { [ -x /usr/bin/python3 ] && /usr/bin/python3 -c "import $1" >/dev/null 2>&1; }
perl_has() { [ -x /usr/bin/perl ] && /usr/bin/perl -M"$1" -e 1 >/dev/null 2>&1; }
php_has() { has php && php -m 2>/dev/null | grep -ix "$1" >/dev/null; }

missing=()
need() { # need PACKAGE CHECK...: records the package if the check fails
  local package=$1
  shift
  "$@" || missing+=("$package")
}

# Debian's own Node.js is too old, so this script cannot install it.
need_node() {
  local wanted=26 found
  found=$(node -p 'parseInt(process.versions.node)' 2>/dev/null) || found=0
  if [ "$found" -lt $wanted ] || ! has npm; then
    echo "setup: Node.js $wanted or later and npm are needed; install them from https://nodejs.org" >&2
    exit 1
  fi
}
need_server() {
  need mariadb-server has mariadbd
  need mariadb-backup has mariadb-backup # used to clone replicas
}
need_all() {
  need_server
  need gcc has gcc # the race detector needs cgo
  need libc6-dev test -e /usr/include/stdlib.h
  need git has git
  need debian-archive-keyring test -r /usr/share/keyrings/debian-archive-keyring.gpg
  need mariadb-client has mariadb
  need sysbench has sysbench
  need php-cli has php
  need php-mysql php_has pdo_mysql
  need python3 test -x /usr/bin/python3
  need python3-pymysql python_has pymysql
  need python3-mysqldb python_has MySQLdb
  need python3-sqlalchemy python_has sqlalchemy
  need python3-django python_has django
  need libdbd-mysql-perl perl_has DBD::mysql
  need_node
}
need_apps() {
  need php-cli has php
  need php-mysql php_has mysqli
  for module in intl mbstring xml; do need "php-$module" php_has $module; done
  need python3-django python_has django
  need python3-mysqldb python_has MySQLdb
}

case $what in
server) { ! has mariadbd && [ -x "${PELORUS_MYSQLD:-/nonexistent}" ]; } || need_server ;;
bench) need_server; need sysbench has sysbench ;;
all) need_all ;;
versions | prometheus) ;;
apps) need_apps ;;
java)
  need default-jdk-headless has javac # a runtime alone cannot run a source file
  need libmariadb-java test -r /usr/share/java/mariadb-java-client.jar
  ;;
haproxy) need haproxy has haproxy ;;
faults)
  need e2fsprogs test -x /sbin/mkfs.ext4
  need libfaketime test -r "/usr/lib/$(uname -m)-linux-gnu/faketime/libfaketimeMT.so.1"
  ;;
s3) need zstd has zstd ;;
npm) need_node ;;
browser) need_node; need chromium has "${PELORUS_CHROMIUM:-chromium}" ;;
*) echo "usage: setup.sh server|bench|all|versions|apps|java|npm|browser|s3|prometheus|haproxy|faults" >&2; exit 2 ;;
esac

as_root() {
  if [ "$(id -u)" = 0 ]; then "$@"; elif has sudo; then sudo "$@"; else
    echo "setup: sudo is not installed; run this command as root: $*" >&2
    exit 1
  fi
}

may_run_as_root() { [ "$(id -u)" = 0 ] || { has sudo && sudo -l "$@" >/dev/null; }; }

# Pelorus starts its own servers. policy-rc.d keeps a package from starting its system service.
policy=/usr/sbin/policy-rc.d
install_missing() {
  if ! has apt-get; then
    echo "setup: apt-get is not available; install these packages manually: ${missing[*]}" >&2
    exit 1
  fi
  echo "setup: installing ${missing[*]}"
  if [ ! -e $policy ] && may_run_as_root tee $policy; then
    trap 'as_root rm -f $policy' EXIT
    printf '#!/bin/sh\nexit 101\n' | as_root tee $policy >/dev/null
    as_root chmod 755 $policy
  elif [ ! -e $policy ] && [[ ${missing[*]} == *mariadb-server* ]]; then
    echo "setup: the package may start the system's MariaDB service, which Pelorus does not use"
  fi
  local install=(apt-get -qq -y -o Dpkg::Use-Pty=0 install --no-install-recommends "${missing[@]}")
  if may_run_as_root env; then install=(env DEBIAN_FRONTEND=noninteractive "${install[@]}"); fi
  # Updating the package lists is slow, so try the existing lists first.
  if ! as_root "${install[@]}" </dev/null >/dev/null 2>&1; then
    as_root apt-get -qq update
    as_root "${install[@]}" </dev/null >/dev/null
  fi
}

# The applications are unpacked, because installing them would also install a web server.
unpack_apps() (
  echo "setup: unpacking $* into bin/apps"
  rm -rf bin/apps.new
  mkdir -p bin/apps.new
  cd bin/apps.new
  apt-get -qq download "$@" 2>/dev/null || { as_root apt-get -qq update && apt-get -qq download "$@"; }
  for deb in *.deb; do dpkg-deb -x "$deb" .; done
  rm ./*.deb
  find . -lname '/*' | while read -r link; do
    ln -sfn "$(realpath -ms --relative-to "$(dirname "$link")" ".$(readlink "$link")")" "$link"
  done
  mv ../apps.new ../apps
)

# unpack_prometheus PROGRAM: installing the package would also run a Prometheus server. In Debian 12,
# promtool has no package of its own.
unpack_prometheus() (
  program=$1
  echo "setup: unpacking $program into bin"
  rm -rf "bin/$program.new"
  mkdir -p "bin/$program.new"
  cd "bin/$program.new"
  download() { apt-get -qq download "$program" 2>/dev/null || apt-get -qq download prometheus; }
  download 2>/dev/null || { as_root apt-get -qq update && download; }
  dpkg-deb -x ./*.deb .
  mv "usr/bin/$program" ..
  rm -rf "$PWD"
)

[ ${#missing[@]} = 0 ] || install_missing
if [ "$what" = all ] && [ ! -x bin/promtool ] && ! has promtool; then
  unpack_prometheus promtool
fi
if [ "$what" = prometheus ] && [ ! -x bin/prometheus ] && ! has prometheus; then
  unpack_prometheus prometheus
fi
if [ "$what" = apps ] && [ ! -d bin/apps ]; then
  unpack_apps wordpress mediawiki mediawiki-classes
fi
# offer_server NAME: a server that this machine cannot install (status 3) is not an error, except in
# continuous integration.
offer_server() {
  local status=0
  scripts/server.sh "$1" >/dev/null || status=$?
  if [ $status = 3 ] && [ "${PELORUS_SERVERS:-}" != required ]; then
    echo "setup: the tests that need $1 will be skipped"
    return
  fi
  return $status
}
case $what in
bench) scripts/server.sh mysql-9 >/dev/null ;;
all) scripts/server.sh mysql-9 >/dev/null; offer_server mysql-8.4 ;;
versions) for name in $(scripts/server.sh --tested); do offer_server "$name"; done ;;
esac
install_npm() { # install_npm DIRECTORY DESCRIPTION: runs again when the lock file has changed
  cmp -s "$1/package-lock.json" "$1/node_modules/.pelorus-lock" && return
  echo "setup: installing $2"
  (cd "$1" && npm ci --silent --no-audit --no-fund --ignore-scripts && cp package-lock.json node_modules/.pelorus-lock)
}
case $what in
all) install_npm test/conformance/drivers/node "the node driver that the tests run" ;;
npm | browser) install_npm web "the npm packages of the web console" ;;
esac
if [ "$what" = s3 ] && ! has weed && [ ! -x bin/s3/bin/weed ]; then
  if conda=$(command -v micromamba mamba conda | head -n 1) && [ -n "$conda" ]; then
    echo "setup: installing SeaweedFS into bin/s3"
    "$conda" create -q -y -p "$PWD/bin/s3" --override-channels -c conda-forge seaweedfs >/dev/null
  else
    echo "setup: install micromamba or SeaweedFS to run the S3 test; it is skipped without them"
  fi
fi
