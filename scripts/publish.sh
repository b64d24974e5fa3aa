#!/usr/bin/env bash
# Usage: publish.sh DIRECTORY REPOSITORY SERVER...
#
# Builds the image of each server, pushes it to REPOSITORY:VERSION-SERVER and signs it. It then adds
# the images' digests to DIRECTORY, which dist.sh has filled, and signs SHA256SUMS.
#
# It needs skopeo and cosign, both logged in to the registry. cosign signs without a key: it gets a
# certificate for the caller's OIDC identity, and enters the signature in Sigstore's public log.
set -euo pipefail
usage="usage: publish.sh DIRECTORY REPOSITORY SERVER..."
dist=$(realpath "${1:?$usage}")
repository=${2:?$usage}
: "${3:?$usage}"
shift 2
cd "$(dirname "$0")/.."
version=$(sed -n 's/^const Version = "\(.*\)"$/\1/p' internal/base/version/version.go)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

(cd "$dist" && sha256sum --check --quiet SHA256SUMS)
# All images are built first, so that a failed build publishes nothing.
for server in "$@"; do
  scripts/image.sh "$work" "$server"
done
for server in "$@"; do
  image=$repository:$version-$server
  skopeo copy --digestfile "$work/digest" "oci-archive:$work/pelorus-$server.tar" "docker://$image"
  digest=$(cat "$work/digest")
  # A tag could be moved between the push and the signature.
  cosign sign --yes "$repository@$digest"
  echo "$image@$digest" >>"$work/images.txt"
done

cd "$dist"
cp "$work/images.txt" "pelorus-$version-images.txt"
sha256sum pelorus[-_]"$version"[-_]* >SHA256SUMS
cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
