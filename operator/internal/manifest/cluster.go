// Package manifest derives a cluster's spec and its Kubernetes objects from its resource. It calls
// no API.
package manifest

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
)

// Labels of the objects. Each has ClusterLabel.
const (
	ClusterLabel = v1alpha1.Group + "/cluster"
	RoleLabel    = v1alpha1.Group + "/role"
	CellLabel    = v1alpha1.Group + "/cell"
	TabletLabel  = v1alpha1.Group + "/tablet"
	// ShardLabel is a hash, because a name such as shop/-80 is not a valid value.
	ShardLabel    = v1alpha1.Group + "/shard"
	RevisionLabel = v1alpha1.Group + "/revision"
)

// The ports of the pods are the defaults of each role.
const (
	ControlPort     = 15000
	gatewayHTTPPort = 15001
	agentPort       = 15100
	gatewayPort     = 15306
	topoPort        = 15379
	topoPeerPort    = 15380
)

// Cluster is a resource to which the API server has added its defaults.
type Cluster struct {
	*v1alpha1.PelorusCluster
	// Domain is Kubernetes' DNS domain, such as "cluster.local".
	Domain string
}

// ObjectName returns the name of one of the cluster's objects.
func (c Cluster) ObjectName(suffix string) string { return c.Name + "-" + suffix }

// Selector returns the labels of a role's objects.
func (c Cluster) Selector(role certs.Role) map[string]string {
	return map[string]string{ClusterLabel: c.Name, RoleLabel: string(role)}
}

// Kept returns the metadata of an object that outlasts the resource.
func (c Cluster) Kept(suffix string) metav1.ObjectMeta {
	return metav1.ObjectMeta{
		Namespace: c.Namespace, Name: c.ObjectName(suffix), Labels: map[string]string{ClusterLabel: c.Name},
	}
}

// Owned returns the metadata of an object that Kubernetes deletes with the resource.
func (c Cluster) Owned(suffix string, labels map[string]string) metav1.ObjectMeta {
	owner := metav1.NewControllerRef(c, v1alpha1.GroupVersion.WithKind("PelorusCluster"))
	return metav1.ObjectMeta{
		Namespace: c.Namespace, Name: c.ObjectName(suffix), Labels: labels,
		OwnerReferences: []metav1.OwnerReference{*owner},
	}
}

// ServiceHost returns the full DNS name of one of the cluster's Services.
func (c Cluster) ServiceHost(suffix string) string {
	return fmt.Sprintf("%s.%s.svc.%s", c.ObjectName(suffix), c.Namespace, c.Domain)
}

// headless returns the suffix of the Service that gives a role's pods their DNS names.
func headless(role certs.Role) string { return string(role) + "-pods" }

// PodHost returns the DNS name of a pod.
func (c Cluster) PodHost(role certs.Role, pod string) string {
	return pod + "." + c.ServiceHost(headless(role))
}

// Hosts returns the names in the certificate that the pods of a role share. The wildcard comes
// first, because a process derives its own name from it. The last two are for port forwarding.
func (c Cluster) Hosts(role certs.Role) []string {
	service := c.ObjectName(string(role))
	return []string{
		c.PodHost(role, "*"), c.ServiceHost(string(role)), service + "." + c.Namespace + ".svc",
		service + "." + c.Namespace, service, "localhost", "127.0.0.1",
	}
}

// Services returns a headless Service for each role, and those for SQL clients and API clients.
func (c Cluster) Services() []*corev1.Service {
	service := func(suffix string, role certs.Role, portName string, port int32) *corev1.Service {
		return &corev1.Service{ObjectMeta: c.Owned(suffix, c.Selector(role)), Spec: corev1.ServiceSpec{
			Selector: c.Selector(role),
			Ports:    []corev1.ServicePort{{Name: portName, Port: port, TargetPort: intstr.FromString(portName)}},
		}}
	}
	services := []*corev1.Service{
		service("gateway", certs.Gateway, "mysql", 3306), service("control", certs.Control, "api", ControlPort),
	}
	for _, role := range certs.ProcessRoles() {
		pods := service(headless(role), role, "api", apiPorts[role])
		pods.Spec.ClusterIP = corev1.ClusterIPNone
		// An etcd member or a tablet becomes ready only after others have reached it by name.
		pods.Spec.PublishNotReadyAddresses = true
		services = append(services, pods)
	}
	return services
}

// Budget returns a disruption budget that lets one of the pods with some labels be evicted at a
// time.
func (c Cluster) Budget(suffix string, labels map[string]string) *policyv1.PodDisruptionBudget {
	return &policyv1.PodDisruptionBudget{ObjectMeta: c.Owned(suffix, labels), Spec: policyv1.PodDisruptionBudgetSpec{
		Selector: &metav1.LabelSelector{MatchLabels: labels}, MaxUnavailable: new(intstr.FromInt32(1)),
	}}
}

// ClusterFile returns the spec for the control nodes, which is not yet validated. It omits the
// numbers of gateways and control nodes, because the operator runs those by itself.
func (c Cluster) ClusterFile() *spec.Spec {
	in := c.Spec
	out := &spec.Spec{
		Flavor: in.Flavor, ServerVersion: in.ServerVersion, ServerOptions: in.ServerOptions,
		PrimaryCells: in.PrimaryCells, SpreadPrimaries: in.SpreadPrimaries, ParallelRestarts: int(in.ParallelRestarts),
		Cutover: in.Cutover, CutoverWindow: spec.Window(in.CutoverWindow),
		RetireAfter: spec.Duration(in.RetireAfter), ReplaceAfter: spec.Duration(in.ReplaceAfter),
		RevertWithin: spec.Duration(in.RevertWithin),
		Backups: spec.Backups{
			URL: c.backupURL(), Schedule: in.Backups.Schedule, Verify: in.Backups.Verify,
			Keep: int(in.Backups.Keep), KeepFor: spec.Duration(in.Backups.KeepFor),
		},
	}
	for _, cell := range in.Cells {
		out.Cells = append(out.Cells, cell.Name)
	}
	for _, k := range in.Keyspaces {
		keyspace := spec.Keyspace{
			Name: k.Name, Shards: spec.Shards{Ranges: k.Ranges}, Layout: k.Layout,
			Rdonly: int(k.Rdonly), Durability: k.Durability, TrashPeriod: spec.Duration(k.TrashPeriod),
			Restore: spec.Restore{
				Keyspace: k.Restore.Keyspace, ToTime: k.Restore.ToTime, URL: k.Restore.URL, Cluster: k.Restore.Cluster,
			},
		}
		if k.Shards > 0 {
			keyspace.Shards = spec.ShardCount(int(k.Shards))
		}
		if k.Replicas != nil {
			keyspace.Replicas = new(int(*k.Replicas))
		}
		out.Keyspaces = append(out.Keyspaces, keyspace)
	}
	return out
}

// Validate returns an error if the cluster file is invalid, or asks for what pods cannot provide.
func (c Cluster) Validate() error {
	file := c.ClusterFile()
	// Keys on the data's volume protect nothing, and keys in /tmp would end with their pod.
	if file.ServerOption("keyring_dir") != "" {
		return errors.New("serverOptions: remove keyring_dir, because a tablet's pod has no separate volume for " +
			"keys; use an encrypted storage class instead")
	}
	return file.Validate()
}

func (c Cluster) backupURL() string {
	if claim := c.Spec.Backups.VolumeClaim; claim != "" {
		return "file://" + backupsDir + claim + "/" + c.Name
	}
	return c.Spec.Backups.URL
}

func toJSON(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // the values are API types and strings
	}
	return text
}

func hash(values ...any) string {
	sum := sha256.Sum256(toJSON(values))
	return hex.EncodeToString(sum[:6])
}
