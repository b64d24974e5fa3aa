#!/usr/bin/env bash
# Usage: kube-node.sh install
#        kube-node.sh run COMMAND...
#        kube-node.sh join NUMBER ZONE IMAGE
#
# "install" puts the programs of a Kubernetes cluster into bin/kubernetes, from Debian and
# conda-forge. The exit status is 3 if this machine cannot install or run them.
#
# "run" starts the node, runs COMMAND on it with kubectl, helm and ctr, and removes the node. It needs
# root. The node has its own cgroups and its own network, mount and PID namespaces, with no link to
# the outside, and it cannot change the machine's kernel settings. It stops after three hours at the
# latest. Its logs stay in bin/test-results/kubernetes, and its volumes are in memory.
#
# COMMAND can call "join" to run a further node until that process is terminated. NUMBER is from 2 to 9,
# and IMAGE is an archive for the node to import. The node is nested in the first, which routes its
# packets through the link nodeNUMBER. All nodes share the volumes, as with network storage.
set -euo pipefail
shopt -s inherit_errexit
fail() { echo "kube-node.sh: $1" >&2; exit "${2:-1}"; }
self=$(realpath "$0")
project=${self%/scripts/*}
tools=$project/bin/kubernetes
logs=$project/bin/test-results/kubernetes
# The first node has this address, and runs the API server and DNS. Node N has 10.77.N.1.
address=10.77.0.1
pods=10.77.0.0/16

has_cgroup2() { [ -f /sys/fs/cgroup/cgroup.controllers ]; }

install_tools() {
  local conda debian=$tools/debian
  unshare --cgroup --net --mount true 2>/dev/null || fail "the node needs root, to create namespaces" 3
  if has_cgroup2; then
    grep -qw memory /sys/fs/cgroup/cgroup.subtree_control || fail "the root cgroup delegates no controllers" 3
  fi
  # The links break when the project is moved.
  if [ -x "$tools/bin/nft" ] && [ -x "$tools/bin/kubelet" ]; then return 0; fi
  conda=$(command -v micromamba mamba conda | head -n 1 || true)
  [ -n "$conda" ] || fail "Kubernetes comes from conda-forge: install micromamba, mamba or conda" 3
  echo "kube-node.sh: installing Kubernetes into $tools"
  rm -rf "$tools"
  # Later releases of the kubelet refuse cgroup v1 by default.
  "$conda" create -q -y -p "$tools/conda" --override-channels -c conda-forge \
    kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm coredns >/dev/null
  "$project/scripts/debs.sh" bookworm "$debian" \
    catatonit containerd containernetworking-plugins etcd-server nftables runc
  mkdir "$tools/bin"
  ln -s "$debian"/usr/bin/{catatonit,containerd,containerd-shim-runc-v2,ctr,etcd} "$debian/usr/sbin/runc" \
    "$tools"/conda/bin/{kube*,helm,coredns} "$tools/bin"
  # Only nft needs libraries that a machine may lack. It is also the sign of a complete installation.
  printf '#!/bin/sh\nLD_LIBRARY_PATH="%s" exec "%s" "$@"\n' "$debian/usr/lib/$(uname -m)-linux-gnu" \
    "$debian/usr/sbin/nft" >"$tools/bin/nft"
  chmod 755 "$tools/bin/nft"
}

# run_outside SUBCOMMAND...: creates a node's cgroups and namespaces, and removes them at the end.
run_outside() {
  local controllers path group pid
  [ -x "$tools/bin/nft" ] || fail "the node is not installed: run $0 install"
  state=$(mktemp -d /var/tmp/pelorus-node.XXXXXX)
  groups=()
  trap remove_node EXIT
  if has_cgroup2; then
    groups=("/sys/fs/cgroup/${state##*/}") # a cgroup with processes cannot pass controllers on
  else
    while IFS=: read -r _ controllers path; do
      controllers=${controllers#name=}
      group=/sys/fs/cgroup/${controllers:-unified}$path
      if [ -d "$group" ]; then groups+=("$group/${state##*/}"); fi
    done </proc/self/cgroup
  fi
  mkdir "${groups[@]}"
  (
    for group in "${groups[@]}"; do
      if ! has_cgroup2 && [ -f "$group/cpuset.cpus" ]; then
        cat "$group/../cpuset.cpus" >"$group/cpuset.cpus"
        cat "$group/../cpuset.mems" >"$group/cpuset.mems"
      fi
      # By default, all of the node together would get the CPU share of a single process.
      if [ -f "$group/cpu.shares" ]; then echo 20480 >"$group/cpu.shares"; fi
      echo $BASHPID >"$group/cgroup.procs"
    done
    PELORUS_NODE=$state PATH=$tools/bin:$PATH exec \
      unshare --cgroup --net --mount --uts --ipc --pid --fork --kill-child --mount-proc \
      catatonit -- timeout --foreground 3h "$self" "$@"
  ) <&0 &
  if has_cgroup2; then
    # The kubelet can enable controllers only once the top cgroup of its namespace has no processes.
    while [ ! -d "$state/lib" ] && kill -0 $!; do sleep 0.1; done
    mkdir "${groups[0]}/init"
    while read -r pid <"${groups[0]}/cgroup.procs"; do
      echo "$pid" >"${groups[0]}/init/cgroup.procs" || [ ! -d "/proc/$pid" ]
    done
  fi
  wait $!
}

remove_node() {
  local pid group
  for pid in $(jobs -pr); do
    disown "$pid" # or the shell would print the whole command that was killed
    kill -KILL "$pid"
  done
  for group in "${groups[@]}"; do
    # A cgroup is busy until the kernel has ended all processes of the PID namespace.
    for _ in $(seq 60); do
      if [ ! -d "$group" ] || find "$group" -depth -type d -delete 2>/dev/null; then break; fi
      sleep 1
    done
  done
  rm -rf "$state"
}

# isolate hides what the components would otherwise change on the machine.
isolate() {
  local controllers setting version=1
  hostname "node$number"
  rm -rf "$logs"
  mkdir -p lib "$logs"
  printf 'nameserver %s\n' $address >resolv.conf
  mount --bind lib /var/lib
  mount --bind "$logs" /var/log
  mkdir volumes
  if [ "$number" = 1 ]; then mount -t tmpfs tmpfs volumes; else mount --bind /run/volumes volumes; fi
  mount -t tmpfs tmpfs /run
  mkdir /run/volumes
  mount --bind volumes /run/volumes
  if [ -e /etc/resolv.conf ]; then
    mount --bind resolv.conf /etc/resolv.conf
  else
    install -D resolv.conf "$(realpath -m /etc/resolv.conf)" # it is a link into /run
  fi

  if has_cgroup2; then version=2; fi
  umount --recursive --lazy /sys/fs/cgroup
  mount -t sysfs -o ro sysfs /sys
  if [ $version = 2 ]; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
  else
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for controllers in $(cut -d: -f2 /proc/self/cgroup); do
      mkdir "/sys/fs/cgroup/${controllers#name=}"
      mount -t cgroup -o "${controllers/name=/none,name=}" cgroup "/sys/fs/cgroup/${controllers#name=}"
    done
  fi

  # Only the network settings belong to a namespace. The kubelet insists on six of the others, so
  # it reads them from plain files.
  mount --bind /proc/sys/net /proc/sys/net
  mount --rbind /proc/sys /proc/sys
  mount -o remount,bind,ro /proc/sys
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"/run/${setting##*/}"
    mount --bind "/run/${setting##*/}" "/proc/sys/${setting%=*}"
  done
  mount --make-rshared /

  ip link set lo up
  # Without an address of its own, a bridge takes that of a pod and changes it when the pod ends.
  ip link add cni0 address "02:00:0a:4d:0$subnet:01" type bridge
  ip address add "10.77.$subnet.1/24" dev cni0
  ip link set cni0 up
  echo 1 >/proc/sys/net/ipv4/ip_forward
}

# link_to_first connects a further node to the first, whose network namespace is descriptor 7.
link_to_first() {
  local near=10.78.$number.2 far=10.78.$number.1
  # The namespace of a node that was killed lasts until its connections have timed out.
  nsenter --net=/proc/self/fd/7 ip link delete "node$number" 2>/dev/null || true
  ip link add uplink type veth peer name "node$number" netns /proc/self/fd/7
  ip address add "$near/30" dev uplink
  ip link set uplink up
  ip route add default via "$far"
  nsenter --net=/proc/self/fd/7 ip -batch - <<TEXT
address add $far/30 dev node$number
link set node$number up
route add 10.77.$subnet.0/24 via $near
TEXT
}

configure_cluster() {
  local token
  token=$(openssl rand -hex 16)
  echo "$token,admin,admin,system:masters" >tokens.csv
  openssl ecparam -name prime256v1 -genkey -noout -out accounts.key
  install -m 600 /dev/stdin kubeconfig <<YAML
apiVersion: v1
kind: Config
clusters: [{name: node, cluster: {server: "https://$address:6443", certificate-authority: $PWD/pki/apiserver.crt}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: node, context: {cluster: node, user: admin}}]
current-context: node
YAML
  cat >Corefile <<TEXT
cluster.local {
  bind $address
  kubernetes {
    kubeconfig $PWD/kubeconfig node
    ttl 1
  }
}
TEXT
}

configure_node() {
  cat >containerd.toml <<TOML
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:1"
disable_apparmor = true
restrict_oom_score_adj = true
cni = {bin_dir = "$tools/debian/usr/lib/cni", conf_dir = "$PWD/cni"}
TOML
  mkdir cni pause
  cat >cni/pods.conf <<JSON
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.77.$subnet.0/24"}}
JSON
  cat >kubelet.yaml <<YAML
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: cgroupfs
clusterDNS: [$address]
clusterDomain: cluster.local
resolvConf: ""
protectKernelDefaults: true
failSwapOn: false
makeIPTablesUtilChains: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: "0%"}
volumePluginDir: $PWD/plugins
YAML
  tar -C "$tools/debian/usr/bin" -chf pause/layer.tar catatonit
  cat >pause/config.json <<JSON
{"architecture": "$(dpkg --print-architecture)", "os": "linux", "config": {"Entrypoint": ["/catatonit", "-P"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum <pause/layer.tar | cut -d ' ' -f 1)"]}}
JSON
  echo '[{"Config": "config.json", "RepoTags": ["pause:1"], "Layers": ["layer.tar"]}]' >pause/manifest.json
  tar -C pause -cf pause.tar config.json layer.tar manifest.json
}

start() { "$@" >"/var/log/$1.log" 2>&1 & }

await() {
  local deadline=$((SECONDS + 600))
  until "$@" >/var/log/await.log 2>&1; do
    [ $SECONDS -lt $deadline ] || fail "\"$*\" did not succeed; see $logs"
    sleep 2
  done
}

# volumes prints a default storage class and its volumes, because the node has no provisioner.
volumes() {
  local volume mode
  cat <<YAML
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
YAML
  for volume in $(seq 100); do
    mode=ReadWriteOnce
    if [ "$volume" -le 10 ]; then mode=ReadWriteMany; fi
    mkdir -p "/run/volumes/$volume"
    cat <<YAML
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$volume}
spec:
  storageClassName: local
  capacity: {storage: 1Ti}
  accessModes: [$mode]
  local: {path: /run/volumes/$volume}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
YAML
  done
}

# start_node ZONE [IMAGE]
start_node() {
  local archive
  configure_node
  start containerd --config containerd.toml
  for archive in pause.tar "${@:2}"; do await ctr -n k8s.io images import "$archive"; done
  start kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.77.$subnet.1" \
    --node-labels "topology.kubernetes.io/zone=$1"
  start kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr $pods \
    --conntrack-max-per-core 0 --oom-score-adj 0
}

run_first() {
  number=1 subnet=0
  cd "${PELORUS_NODE:?use \"run\"}"
  isolate
  ip route add default dev cni0
  configure_cluster
  export KUBECONFIG=$PWD/kubeconfig KUBECACHEDIR=$PWD/cache
  start etcd --data-dir /run/etcd --unsafe-no-fsync \
    --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379
  start kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir pki --advertise-address $address \
    --bind-address $address --service-cluster-ip-range 10.96.0.0/24 --token-auth-file tokens.csv \
    --authorization-mode RBAC --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --kubelet-preferred-address-types InternalIP
  await kubectl get --raw /readyz
  start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file pki/apiserver.crt --service-account-private-key-file accounts.key --flex-volume-plugin-dir plugins
  start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  start_node zone-a
  start coredns -conf Corefile
  volumes | kubectl create --validate=false -f - >/dev/null
  await kubectl wait --for condition=Ready node/node1
  await kubectl get serviceaccount default
  cd "$OLDPWD"
  "$@"
}

# run_further NUMBER ZONE IMAGE
run_further() {
  number=$1 subnet=$1 logs=$logs/node$1
  cd "$PELORUS_NODE"
  isolate
  link_to_first
  start_node "$2" "$3"
  wait
}

case ${1:-} in
install) install_tools ;;
run) run_outside first "${@:2}" ;;
join)
  [[ -n ${PELORUS_NODE:-} && $# = 4 ]] || fail 'only the COMMAND of "run" can call "join NUMBER ZONE IMAGE"' 2
  run_outside further "$2" "$3" "$(realpath "$4")" 7</proc/self/ns/net
  ;;
first) run_first "${@:2}" ;;
further) run_further "${@:2}" ;;
*) fail "usage: kube-node.sh install | run COMMAND... | join NUMBER ZONE IMAGE" 2 ;;
esac
