#!/bin/sh
# Stops the roles when the package is removed (dpkg passes "remove" and rpm passes 0), but not when
# it is upgraded. Database servers, data, configuration and users remain.
set -e
if { [ "$1" = remove ] || [ "$1" = 0 ]; } && [ -d /run/systemd/system ]; then
  systemctl disable --now pelorus-gateway pelorus-control pelorus-tablet pelorus-topo
fi
