apiVersion: v2
name: pelorus-operator
description: Runs sharded MySQL and MariaDB clusters from PelorusCluster resources
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
home: https://github.com/pelorusdb/pelorus
