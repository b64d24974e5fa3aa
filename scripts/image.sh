#!/usr/bin/env bash
# Usage: image.sh DIRECTORY SERVER
#
# Builds the container image pelorus:VERSION-SERVER for this machine's architecture, and writes it to
# DIRECTORY/pelorus-SERVER.tar. SERVER is a name such as mysql-8.4. The file is both an OCI
# archive and an archive for "docker load". No container engine and no privileges are needed.
#
# The first layer has Debian's libraries and the server, and the second has pelorus and
# pelorus-operator. IMAGE_BINARIES names a directory from which to take these two instead of building
# them. IMAGE_CACHE names a directory in which the first layer is kept for later runs.
set -euo pipefail
shopt -s inherit_errexit
umask 022
server=${2:?usage: image.sh DIRECTORY SERVER}
mkdir -p "$1"
out=$(realpath "$1")/pelorus-$server.tar
cd "$(dirname "$0")/.."

mariadb="mariadb-server mariadb-client mariadb-backup"
case $server in
mariadb-10.11) suite=bookworm binary=/usr/sbin/mariadbd packages=$mariadb ;;
mariadb-11.8) suite=trixie binary=/usr/sbin/mariadbd packages=$mariadb ;;
mysql-8.0 | mysql-8.4) suite=bookworm binary=/opt/mysql/bin/mysqld packages= ;;
*) echo "image.sh: unknown server \"$server\"; use mysql-8.0, mysql-8.4, mariadb-10.11 or mariadb-11.8" >&2; exit 2 ;;
esac
version=$(sed -n 's/^const Version = "\(.*\)"$/\1/p' internal/base/version/version.go)
tag=$version-$server
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# archive DIRECTORY FILE
archive() {
  (cd "$1" && tar --sort=name --owner=0 --group=0 --numeric-owner --mode=a+rX,a-s --mtime="@$epoch" -c -- *) >"$2.new"
  mv "$2.new" "$2"
}

base=${IMAGE_CACHE:-$work}/$server-$(cat scripts/image.sh scripts/debs.sh | sha256sum | cut -c 1-12).tar
if [ ! -f "$base" ]; then
  root=$work/root
  # mariadb-install-db is a shell script, and "kubectl cp" needs tar.
  scripts/debs.sh $suite "$root" base-files ca-certificates catatonit coreutils dash grep hostname ncurses-base \
    sed tar tzdata $packages >&2
  if [ -z "$packages" ]; then
    mysqld=$(scripts/server.sh "$server")
    mkdir -p "$root/opt"
    cp -a "${mysqld%/bin/mysqld}" "$root/opt/mysql"
    rm -rf "$root"/opt/mysql/{include,man,share/man,lib/*.a}
  fi
  # The packages' installation scripts, which do not run, would create these files.
  cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
  printf '%s\n' root:x:0:0::/root:/bin/sh pelorus:x:999:999::/tmp:/bin/sh >"$root/etc/passwd"
  printf '%s\n' root:x:0: pelorus:x:999: >"$root/etc/group"
  echo 'hosts: files dns' >"$root/etc/nsswitch.conf"
  rm -rf "$root/var/run"
  ln -s /run "$root/var/run"
  rm -rf "$root"/usr/share/{info,locale,man} "$root/etc/mysql"
  find "$root/usr/share/doc" -type f ! -name copyright -delete
  mkdir -p "$(dirname "$base")"
  archive "$root" "$base"
fi

programs=$work/programs/usr/bin
mkdir -p "$programs"
if [ -n "${IMAGE_BINARIES:-}" ]; then
  cp "$IMAGE_BINARIES"/{pelorus,pelorus-operator} "$programs"
else
  CGO_ENABLED=0 go build -trimpath -ldflags=-w -o "$programs" ./cmd/pelorus
  CGO_ENABLED=0 go -C operator build -trimpath -ldflags=-w -o "$programs" ./cmd/pelorus-operator
fi
install -D -m 644 LICENSE "$work/programs/usr/share/doc/pelorus/copyright"
archive "$work/programs" "$work/programs.tar"

blobs=$work/image/blobs/sha256
mkdir -p "$blobs"
# store: saves the standard input as a blob, and prints its hash.
store() {
  local sum
  sum=$(tee "$work/blob" | sha256sum | cut -d ' ' -f 1)
  mv "$work/blob" "$blobs/$sum"
  echo "$sum"
}
# describe TYPE HASH: prints the fields of a blob's descriptor.
describe() {
  printf '"mediaType": "application/vnd.oci.image.%s", "digest": "sha256:%s", "size": %d' \
    "$1" "$2" "$(stat -c %s "$blobs/$2")"
}

first=$(store <"$base")
second=$(store <"$work/programs.tar")
# catatonit reaps the orphans of the server's tools, and passes signals on.
config=$(store <<JSON
{
  "architecture": "$(go env GOHOSTARCH)", "os": "linux", "created": "$(date -u -d "@$epoch" +%FT%TZ)",
  "config": {
    "User": "999:999",
    "Entrypoint": ["/usr/bin/catatonit", "--", "pelorus"],
    "Env": ["PATH=/usr/sbin:/usr/bin:/bin:/opt/mysql/bin", "PELORUS_TABLET_SERVER_BINARY=$binary"],
    "Labels": {"org.opencontainers.image.title": "Pelorus", "org.opencontainers.image.version": "$tag"}
  },
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$first", "sha256:$second"]}
}
JSON
)
manifest=$(store <<JSON
{
  "schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
  "config": {$(describe config.v1+json "$config")},
  "layers": [{$(describe layer.v1.tar "$first")}, {$(describe layer.v1.tar "$second")}]
}
JSON
)
echo '{"imageLayoutVersion": "1.0.0"}' >"$work/image/oci-layout"
cat >"$work/image/index.json" <<JSON
{"schemaVersion": 2, "manifests": [{$(describe manifest.v1+json "$manifest"), "annotations": {
  "io.containerd.image.name": "docker.io/library/pelorus:$tag", "org.opencontainers.image.ref.name": "$tag"}}]}
JSON
cat >"$work/image/manifest.json" <<JSON
[{"Config": "blobs/sha256/$config", "RepoTags": ["pelorus:$tag"],
  "Layers": ["blobs/sha256/$first", "blobs/sha256/$second"]}]
JSON
archive "$work/image" "$out"
echo "wrote pelorus:$tag to $out"
