#!/usr/bin/env bash
# Usage: server.sh [--installed] NAME
#        server.sh --tested
#
# Installs a database server and its tools unless they are present, and prints the path of the
# server binary. --installed only looks for it. --tested lists the names that the tests cover.
#
#   mysql-8.0, mysql-8.4          conda-forge
#   mysql-9                       Debian unstable, with MySQL Router
#   mariadb-10.11, mariadb-11.8   the system's server if it has that version, else Debian 12 or 13
#   mysql-5.7, mariadb-10.5       conda-forge and Debian 11; only as sources for the import tests
#
# No system package is installed. A server takes up to 500 MB in /opt/pelorus-NAME if /opt is
# writable, else in ~/.cache/pelorus/NAME. The directory of mysql-9 is named "mysql", because
# "pelorus up" looks for it there; PELORUS_MYSQL_PREFIX selects another.
#
# The exit status is 3 if the server is absent and this machine has no means to install it.
set -euo pipefail
shopt -s inherit_errexit
fail() { echo "server.sh: $1" >&2; exit "${2:-1}"; }
unavailable() { fail "$1" 3; }

install=true
case ${1:-} in
--tested) printf '%s\n' mysql-8.0 mysql-8.4 mysql-9 mariadb-10.11 mariadb-11.8; exit ;;
--installed) install=false; shift ;;
esac
name=${1:-}
series=${name#*-}
case $name in
mysql-5.7 | mysql-8.0 | mysql-8.4) server=mysqld suite= ;;
mysql-9) server=mysqld suite=sid ;;
mariadb-10.5) server=mariadbd suite=bullseye ;;
mariadb-10.11) server=mariadbd suite=bookworm ;;
mariadb-11.8) server=mariadbd suite=trixie ;;
*) fail "unknown server \"$name\"; use one of: $("$0" --tested | xargs) mysql-5.7 mariadb-10.5" 2 ;;
esac

# directory NAME: prints where NAME is installed, or where it will be.
directory() {
  local shared=/opt/pelorus-$1 own=${XDG_CACHE_HOME:-$HOME/.cache}/pelorus/$1
  if [ -d "$shared/bin" ]; then
    echo "$shared"
  elif [ -d "$own/bin" ] || [ ! -w /opt ]; then
    echo "$own"
  else
    echo "$shared"
  fi
}

has_series() { [[ $("$1" --no-defaults --version 2>/dev/null) == *" Ver $series."* ]]; }

# unpack SUITE PREFIX PACKAGE...: unpacks packages of a Debian suite, with all their libraries, into
# PREFIX/root, and leaves PREFIX/bin empty for wrap.
unpack() (
  suite=$1 prefix=$2
  shift 2
  command -v apt-get >/dev/null ||
    unavailable "$name needs Debian's or Ubuntu's package tools; elsewhere set PELORUS_MYSQLD or PELORUS_MARIADBD"
  [ ! -e "$prefix/bin" ] || [ -d "$prefix/root" ] || fail "$prefix/bin was not created by this script"
  mkdir -p "$prefix"
  private=$(mktemp -d "$prefix/.fetch.XXXXXX")
  trap 'rm -rf "$private"' EXIT
  "$(dirname "$0")/debs.sh" "$suite" "$private/root" "$@"
  rm -rf "$prefix/root" "$prefix/bin"
  mv "$private/root" "$prefix/root"
  mkdir "$prefix/bin"
)

# wrap PREFIX PROGRAM [OPTIONS]: writes PREFIX/bin/PROGRAM, which runs the unpacked program with the
# unpacked loader and libraries. OPTIONS override the compiled-in paths.
wrap() {
  local root=$1/root program loader libraries run
  program=$(find "$root/usr" -path "*bin/$2" -print -quit)
  [ -n "$program" ] || fail "the packages have no $2"
  loader=$(find "$root" -type f -path '*-linux-gnu/*' \( -name 'ld-linux-*' -o -name 'ld-2.*.so' \) -print -quit)
  [ -n "$loader" ] || fail "the unpacked C library has no loader"
  libraries=$(find "$root" -type d \( -path '*/lib/*-linux-gnu' -o -path '*/lib/mysql/private' \
    -o -path '*/lib/mysql-router' \) | paste -sd:)
  run="\"$loader\" --library-path \"$libraries\""
  # mariadb-upgrade runs the clients that are in its own directory, which must be the wrapped ones.
  if [ "$2" = mariadb-upgrade ]; then run+=" --argv0 \"$1/bin/$2\""; fi
  if [ "$(head -c 2 "$program")" = '#!' ]; then run=; fi
  cat >"$1/bin/$2.new" <<WRAPPER
#!/bin/sh
# The option file is accepted only as the first argument.
first=
case "\$1" in --no-defaults | --defaults-file=* | --defaults-extra-file=*) first=\$1; shift ;; esac
exec $run "$program" \${first:+"\$first"} ${3:-} "\$@"
WRAPPER
  chmod 755 "$1/bin/$2.new"
  mv "$1/bin/$2.new" "$1/bin/$2"
}

# Both functions wrap the server last, because it is the sign of a complete installation.
unpack_mysql() {
  local usr=$prefix/root/usr
  unpack "$suite" "$prefix" mysql-server-core mysql-client-core mysql-router
  for tool in mysql mysqladmin mysqldump mysqlbinlog mysqlrouter; do wrap "$prefix" $tool; done
  wrap "$prefix" mysqld "--basedir=$usr --lc-messages-dir=$usr/share/mysql --secure-file-priv= --mysqlx=OFF"
}

unpack_mariadb() {
  local usr=$prefix/root/usr share
  unpack "$suite" "$prefix" mariadb-server mariadb-client mariadb-backup
  for tool in mariadb mariadb-admin mariadb-dump mariadb-binlog mariadb-backup mbstream my_print_defaults resolveip; do
    wrap "$prefix" $tool
  done
  # mariadb-install-db looks for the server in BASEDIR/sbin, and for its SQL files in BASEDIR/share
  # under a name that depends on the release.
  ln -sfn bin "$prefix/sbin"
  share=$(find "$usr/share" -name '*_system_tables.sql' -printf '%h' -quit)
  mkdir -p "$prefix/share"
  ln -sfn "$share" "$prefix/share/mysql"
  ln -sfn "$share" "$prefix/share/mariadb"
  wrap "$prefix" mariadb-install-db "--basedir=$prefix"
  wrap "$prefix" mariadbd "--basedir=$usr --lc-messages-dir=$share --plugin-dir=$usr/lib/mysql/plugin"
}

conda_mysql() {
  local conda packages=("mysql-server=$series" "mysql-client=$series")
  conda=$(command -v micromamba mamba conda | head -n 1 || true)
  [ -n "$conda" ] || unavailable "$name comes from conda-forge: install micromamba, mamba or conda"
  if [ "$series" = 5.7 ]; then packages=("mysql=$series"); fi # the package was split in 8.0
  if [ -d "$prefix/conda-meta" ]; then rm -rf "$prefix"; fi   # left by an interrupted run
  "$conda" create -q -y -p "$prefix" --override-channels -c conda-forge "${packages[@]}"
}

if [ $server = mariadbd ] && has_series /usr/sbin/mariadbd && [ -x /usr/bin/mariadb-backup ]; then
  echo /usr/sbin/mariadbd
  exit
fi
if [ "$name" = mysql-9 ]; then
  prefix=${PELORUS_MYSQL_PREFIX:-$(directory mysql)}
else
  prefix=$(directory "$name")
fi
binary=$prefix/bin/$server
if ! has_series "$binary"; then
  $install || unavailable "$name is not installed: run scripts/server.sh $name"
  echo "server.sh: installing $name into $prefix" >&2
  case $server/$suite in
  mysqld/) conda_mysql ;;
  mysqld/*) unpack_mysql ;;
  *) unpack_mariadb ;;
  esac >&2
  has_series "$binary" || fail "$binary is not $name: $("$binary" --no-defaults --version 2>&1 | head -n 3)"
fi
# This also completes an installation by an earlier version of this script.
if $install && [ $server = mariadbd ] && [ ! -e "$prefix/bin/mariadb-upgrade" ]; then
  wrap "$prefix" mariadb-check
  wrap "$prefix" mariadb-upgrade
fi
echo "$binary"
