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
  - {src: grafana/*.json, dst: /usr/share/pelorus/grafana/}
  - {src: doc, dst: /usr/share/doc/pelorus, type: tree}
scripts:
  postinstall: postinstall.sh
  preremove: preremove.sh
overrides:
  # Clones and backups of MariaDB need mariadb-backup. A host with MySQL must not get it, because
  # the packages that it depends on conflict with MySQL's.
  deb:
    depends: [passwd]
    recommends: ["mariadb-backup | mysql-server-core | mysql-server-core-8.0 | mysql-community-server-core"]
  rpm:
    depends: [shadow-utils]
    recommends: ["(mariadb-backup if mariadb-server)"]
