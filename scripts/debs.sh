#!/usr/bin/env bash
# Usage: debs.sh SUITE DIRECTORY PACKAGE...
#
# Unpacks packages of a Debian suite, with all their libraries, into DIRECTORY. It installs nothing
# and needs no privileges. The exit status is 3 if this machine lacks Debian's package tools.
set -euo pipefail
unavailable() { echo "debs.sh: $1" >&2; exit 3; }
suite=$1 root=$(realpath -m "$2")
shift 2
command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null || unavailable "apt-get or dpkg-deb is missing"
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
[ -r $keyring ] || unavailable "$keyring is missing: install debian-archive-keyring"

# Use this host's Debian mirror if it has one.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 2>/dev/null |
  grep -E '/debian/?$' | head -n 1 || true)
mirror=${mirror:-http://deb.debian.org/debian/}

# Run apt with separate sources, lists and cache. The empty status file makes it fetch all libraries.
mkdir -p "$root/var/lib/dpkg/status.d"
private=$(mktemp -d "$root.apt.XXXXXX")
trap 'rm -rf "$private"' EXIT
mkdir -p "$private"/{state/lists/partial,cache/archives/partial}
: >"$private/status"
echo "deb [signed-by=$keyring] $mirror $suite main" >"$private/sources.list"
private_apt() {
  apt-get -qq -y -o APT::Sandbox::User=root -o Debug::NoLocking=1 \
    -o Dir::Etc::SourceList="$private/sources.list" -o Dir::Etc::SourceParts=/dev/null \
    -o Dir::State="$private/state" -o Dir::State::Status="$private/status" -o Dir::Cache="$private/cache" "$@"
}
private_apt update
private_apt install --download-only --no-install-recommends libc6 "$@"
for package in "$private"/cache/archives/*.deb; do
  file=${package##*/}
  case $file in
  perl* | libperl* | galera*) continue ;; # large, and needed only by features that Pelorus does not use
  esac
  dpkg-deb --extract "$package" "$root"
  # Vulnerability scanners find the packages of an image here.
  dpkg-deb --field "$package" >"$root/var/lib/dpkg/status.d/${file%%_*}"
done
