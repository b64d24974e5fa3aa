#!/bin/sh
# Stops the roles when the package is removed (dpkg passes "remove" and rpm passes 0), but not when
# it is upgraded. Data, configuration, users and the servers of pelorus-tablet remain.
set -e
if { [ "$1" = remove ] || [ "$1" = 0 ]; } && [ -d /run/systemd/system ]; then
  systemctl disable --now pelorus-gateway pelorus-control pelorus-tablet pelorus-topo pelorus-host
  # Without the package, nothing would hand over a joined host's primaries at its next shutdown.
  if [ -d /var/lib/pelorus-host ]; then pelorus host stop; fi
fi
