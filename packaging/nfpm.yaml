# scripts/dist.sh runs nfpm in the directory that it also archives.
name: pelorus
version: ${VERSION}
arch: ${ARCH}
section: database
maintainer: The Pelorus authors
homepage: https://github.com/pelorusdb/pelorus
license: Apache-2.0
description: Runs many MySQL or MariaDB servers as one sharded database
umask: 0o022
contents:
  - {src: pelorus, dst: /usr/bin/pelorus}
  - {src: systemd/*.service, dst: /usr/lib/systemd/system/}
  - {src: prometheus/alerts.yaml, dst: /usr/share/pelorus/prometheus/alerts.yaml}
  - {src: doc, dst: /usr/share/doc/pelorus, type: tree}
scripts:
  postinstall: postinstall.sh
  preremove: preremove.sh
overrides:
  deb: {depends: [passwd]}
  rpm: {depends: [shadow-utils]}
