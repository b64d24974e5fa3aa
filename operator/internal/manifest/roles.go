package manifest

import (
	"fmt"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
)

// TemplateAnnotation, on a pod, identifies the template that it was made from. Templates themselves
// cannot be compared, because the API server adds defaults.
const TemplateAnnotation = v1alpha1.Group + "/template"

const (
	// TopoMembers is the size of etcd.
	TopoMembers = 3
	// drainDelaySeconds is how long a terminating gateway still accepts connections, because the
	// nodes remove it from the Service only after it has got its signal.
	drainDelaySeconds = 10
	// exitSeconds is how long a process without a server may take to exit.
	exitSeconds = 30
)

// StatefulSets returns those of etcd, the control nodes and each cell's gateways, in this order.
func (c Cluster) StatefulSets() []*appsv1.StatefulSet {
	workloads := []workload{c.topo(), c.control()}
	cells := int32(len(c.Spec.Cells))
	for i := range min(cells, c.Spec.Gateways) {
		share := (c.Spec.Gateways - i + cells - 1) / cells
		workloads = append(workloads, c.gateways(c.Spec.Cells[i].Name, share))
	}
	var sets []*appsv1.StatefulSet
	for _, w := range workloads {
		set := c.statefulSet(w)
		metav1.SetMetaDataAnnotation(&set.Spec.Template.ObjectMeta, TemplateAnnotation, hash(set.Spec.Template))
		sets = append(sets, set)
	}
	return sets
}

func (c Cluster) workload(role certs.Role, pod v1alpha1.Pod, replicas int32) workload {
	return workload{
		podSettings: c.podSettings(role, pod), role: role, suffix: string(role), secret: string(role),
		labels: c.Selector(role), peers: c.Selector(role), replicas: replicas, graceSeconds: exitSeconds,
		env: []corev1.EnvVar{{
			Name:      "POD",
			ValueFrom: &corev1.EnvVarSource{FieldRef: &corev1.ObjectFieldSelector{FieldPath: "metadata.name"}},
		}},
	}
}

// JoinConfig returns the ConfigMap that exists once etcd has had a quorum. From then on, a member
// that starts with an empty volume joins the others instead of founding a cluster.
func (c Cluster) JoinConfig() *corev1.ConfigMap {
	return &corev1.ConfigMap{
		ObjectMeta: c.Owned("topo", c.Selector(certs.Topo)), Data: map[string]string{"join": "true"},
	}
}

func (c Cluster) topoPod(i int) string { return c.ObjectName(fmt.Sprint("topo-", i)) }

func (c Cluster) topo() workload {
	var members []string
	for i := range TopoMembers {
		pod := c.topoPod(i)
		members = append(members, fmt.Sprintf("%s=%s:%d", pod, c.PodHost(certs.Topo, pod), topoPeerPort))
	}
	w := c.workload(certs.Topo, c.Spec.Pods.Topo, TopoMembers)
	w.volumeSize = resource.MustParse("8Gi") // etcd's quota of 2 GiB, a snapshot and the log
	w.args = []string{
		"run", "topo", "--name=$(POD)", "--host=" + c.PodHost(certs.Topo, "$(POD)"), "--data-dir=" + dataDir + "topo",
		"--members=" + strings.Join(members, ","),
	}
	// The kubelet reads the variable at each start of the container, so setting it restarts
	// nothing.
	w.env = append(w.env, corev1.EnvVar{Name: "PELORUS_TOPO_JOIN", ValueFrom: &corev1.EnvVarSource{
		ConfigMapKeyRef: &corev1.ConfigMapKeySelector{
			LocalObjectReference: corev1.LocalObjectReference{Name: c.JoinConfig().Name},
			Key:                  "join", Optional: new(true),
		},
	}})
	return w
}

// clientArgs returns the flags of every role that uses etcd and the servers.
func (c Cluster) clientArgs() []string {
	var endpoints []string
	for i := range TopoMembers {
		endpoints = append(endpoints, fmt.Sprintf("https://%s:%d", c.PodHost(certs.Topo, c.topoPod(i)), topoPort))
	}
	return []string{"--etcd=" + strings.Join(endpoints, ","), "--credentials=" + secretsDir + CredentialsFile}
}

func (c Cluster) control() workload {
	w := c.workload(certs.Control, c.Spec.Pods.Control, c.Spec.Controls)
	w.args = append([]string{
		"run", "control", "--name=$(POD)", fmt.Sprint("--listen=0.0.0.0:", ControlPort),
		"--token-file=" + secretsDir + TokenFile,
	}, c.clientArgs()...)
	if url := c.backupURL(); url != "" {
		w.args = append(w.args, "--backup-url="+url, "--backup-key-file="+secretsDir+BackupKeyFile)
	}
	// These let `kubectl exec POD -- pelorus ...` work without flags.
	w.env = append(w.env,
		corev1.EnvVar{Name: "PELORUS_CA", Value: secretsDir + CAFile},
		corev1.EnvVar{Name: "PELORUS_TOKEN", ValueFrom: &corev1.EnvVarSource{SecretKeyRef: &corev1.SecretKeySelector{
			LocalObjectReference: corev1.LocalObjectReference{Name: c.ObjectName(w.secret)}, Key: TokenFile,
		}}})
	return w
}

// drainLingerSeconds is how long pools get to replace their busy connections to a gateway.
const drainLingerSeconds = 60

// gateways run in a StatefulSet although they have no data, because control nodes verify each one
// by its DNS name.
func (c Cluster) gateways(cell string, replicas int32) workload {
	w := c.workload(certs.Gateway, c.Spec.Pods.Gateway, replicas)
	w.suffix += "-" + cell
	w.labels[CellLabel] = cell
	w.graceSeconds += drainDelaySeconds + drainLingerSeconds + int64(c.Spec.DrainSeconds)
	w.args = append([]string{
		"run", "gateway", "--cell=" + cell, fmt.Sprint("--listen=0.0.0.0:", gatewayPort),
		fmt.Sprint("--http=0.0.0.0:", gatewayHTTPPort), fmt.Sprintf("--drain-delay=%ds", drainDelaySeconds),
		fmt.Sprintf("--drain-linger=%ds", drainLingerSeconds), fmt.Sprintf("--drain-time=%ds", c.Spec.DrainSeconds),
	}, c.clientArgs()...)
	return w
}
