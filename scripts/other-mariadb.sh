#!/bin/sh
# Usage: other-mariadb.sh SUITE DIR
#
# Unpacks the MariaDB server of another Debian release (bullseye: 10.5, trixie: 11.8) and its
# libraries into DIR. Prints the server's path, for use in PELORUS_OLDER_MYSQLD.
set -eu
[ $# -eq 2 ] || { echo "usage: $0 SUITE DIR" >&2; exit 2; }
mkdir -p "$2/apt/lists/partial" "$2/apt/archives/partial" "$2/apt/none" "$2/bin" "$2/share"
dir=$(cd "$2" && pwd)
: >"$dir/apt/status"
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian $1 main" >"$dir/apt/sources.list"
get() {
  apt-get -qq -o Dir::Etc::SourceList="$dir/apt/sources.list" -o Dir::Etc::SourceParts="$dir/apt/none" -o Dir::State::Lists="$dir/apt/lists" \
    -o Dir::State::status="$dir/apt/status" -o Dir::Cache="$dir/apt" "$@" >&2
}
get update
get install --yes --download-only --no-install-recommends '^mariadb-server-core'
for package in "$dir"/apt/archives/*.deb; do dpkg -x "$package" "$dir/root"; done
rm -r "$dir/apt"
ln -sfn "$(dirname "$(find "$dir/root/usr/share" -name '*_system_tables.sql')")" "$dir/share/mysql"
loader=$(find "$dir/root" -path '*-linux-gnu/ld-linux*')
libraries=$(find "$dir/root" -type d -name '*-linux-gnu' | paste -sd:)
printf '#!/bin/sh\nexec "%s" --library-path "%s" "%s" "$@"\n' "$loader" "$libraries" "$dir/root/usr/sbin/mariadbd" >"$dir/bin/mariadbd"
chmod +x "$dir/bin/mariadbd"
echo "$dir/bin/mariadbd"
