# Publishes the archives, packages, SBOMs and images of a tag such as v1.2.0, with signatures.
# See "Releasing" in CONTRIBUTING.md. Users verify the signatures by the path of this file.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  publish:
    needs: gate
    runs-on: ubuntu-latest
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
      id-token: write # cosign signs with the identity of this workflow
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
      - name: Install micromamba, which provides MySQL 8
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: sigstore/cosign-installer@v4.0.0
      - run: sudo apt-get update && sudo apt-get install -y debian-archive-keyring skopeo
      - run: scripts/release-notes.sh "${GITHUB_REF_NAME#v}" >"$RUNNER_TEMP/notes.md"
      - run: make dist
      - name: Log in to the registry
        run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
        env:
          GH_TOKEN: ${{ github.token }}
      - name: Push the images, and sign them and the checksums
        run: scripts/publish.sh dist "ghcr.io/${GITHUB_REPOSITORY,,}" mysql-8.0 mysql-8.4 mariadb-10.11 mariadb-11.8
      - name: Verify the signatures as a user would
        run: |
          signer=(--certificate-identity "$GITHUB_SERVER_URL/$GITHUB_WORKFLOW_REF"
            --certificate-oidc-issuer https://token.actions.githubusercontent.com)
          cosign verify-blob "${signer[@]}" --bundle dist/SHA256SUMS.sigstore.json dist/SHA256SUMS
          cat dist/pelorus-*-images.txt | xargs -n 1 cosign verify "${signer[@]}"
      - run: gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --notes-file "$RUNNER_TEMP/notes.md"
        env:
          GH_TOKEN: ${{ github.token }}
