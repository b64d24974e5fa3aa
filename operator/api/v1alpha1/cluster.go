// Package v1alpha1 defines the resource PelorusCluster. `make generate-operator` derives the
// chart's CustomResourceDefinition from it, so the comments are also the text of `kubectl explain`.
//
// +groupName=pelorusdb.github.io
// +kubebuilder:object:generate=true
package v1alpha1

import (
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

// Group is the API group, and the prefix of labels and annotations.
const Group = "pelorusdb.github.io"

// GroupVersion identifies this API.
var GroupVersion = schema.GroupVersion{Group: Group, Version: "v1alpha1"}

// AddToScheme registers the resource.
func AddToScheme(scheme *runtime.Scheme) {
	scheme.AddKnownTypes(GroupVersion, &PelorusCluster{}, &PelorusClusterList{})
	metav1.AddToGroupVersion(scheme, GroupVersion)
}

// These annotations are requests. The operator removes each one once a control node has answered
// it, so that it cannot confirm a later change.
const (
	// ApproveCutover names a keyspace whose reshard may switch traffic.
	ApproveCutover = Group + "/approve-cutover"
	// DeleteKeyspaces lists, with commas, keyspaces that the spec no longer has.
	DeleteKeyspaces = Group + "/delete-keyspaces"
	// CorrectDrift, if "true", undoes manual changes.
	CorrectDrift = Group + "/correct-drift"
)

// The types of conditions.
const (
	// Accepted means that the control nodes have stored the spec.
	Accepted = "Accepted"
	// Available means that a gateway accepts clients.
	Available = "Available"
	// Ready means that the cluster is as the spec describes it, and that all of its pods are ready.
	Ready = "Ready"
)

// PelorusCluster is a sharded MySQL or MariaDB cluster.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:resource:shortName=pelorus
// +kubebuilder:validation:XValidation:rule="self.metadata.name.matches('^[a-z][a-z0-9-]{0,23}$')"
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Tablets,type=string,JSONPath=`.status.tablets`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
// +kubebuilder:printcolumn:name=Status,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].message`
type PelorusCluster struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec   ClusterSpec   `json:"spec"`
	Status ClusterStatus `json:"status,omitempty"`
}

// PelorusClusterList is a list of clusters.
//
// +kubebuilder:object:root=true
type PelorusClusterList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []PelorusCluster `json:"items"`
}

// ClusterSpec has the keys of a cluster file, and the settings of the pods.
type ClusterSpec struct {
	// Image has Pelorus and the server. Give each build its own tag.
	// +kubebuilder:validation:MinLength=1
	Image string `json:"image"`
	// Flavor is that of the server in the image.
	// +kubebuilder:validation:Enum=mysql;mariadb
	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="the flavor cannot change"
	Flavor string `json:"flavor"`
	// ServerVersion is the release series of the server in the image, such as "8.4".
	// +kubebuilder:validation:Pattern=`^\d{1,2}\.\d{1,2}$`
	ServerVersion string `json:"serverVersion"`
	// ServerOptions are lines for each server's option file.
	ServerOptions []string `json:"serverOptions,omitempty"`
	// Keyspaces lists the keyspaces. Removing one from the list does not delete it.
	// +listType=map
	// +listMapKey=name
	// +kubebuilder:validation:MinItems=1
	Keyspaces []Keyspace `json:"keyspaces"`
	// Cells take the gateways, and the tablets of each shard, in turn.
	// +listType=map
	// +listMapKey=name
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=32
	// +kubebuilder:default={{name: zone1}}
	Cells []Cell `json:"cells,omitempty"`
	// Gateways is the number of gateways.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=1024
	// +kubebuilder:default=2
	Gateways int32 `json:"gateways,omitempty"`
	// Controls is the number of control nodes.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=9
	// +kubebuilder:default=2
	Controls int32   `json:"controls,omitempty"`
	Backups  Backups `json:"backups,omitempty,omitzero"`
	// PrimaryCells names the cells in which the primaries belong. The default is all.
	PrimaryCells []string `json:"primaryCells,omitempty"`
	// SpreadPrimaries balances each keyspace's primaries over the cells.
	SpreadPrimaries bool `json:"spreadPrimaries,omitempty"`
	// Cutover says when a reshard switches traffic.
	// +kubebuilder:validation:Enum=automatic;window;approval
	Cutover string `json:"cutover,omitempty"`
	// CutoverWindow is a period in UTC, such as "Sat,Sun 23:00-01:00".
	CutoverWindow string `json:"cutoverWindow,omitempty"`
	// RetireAfter is how long old shards and the volumes of removed tablets are kept.
	RetireAfter Duration `json:"retireAfter,omitempty"`
	// RevertWithin is how long after a cutover the old shards are kept up to date.
	RevertWithin Duration `json:"revertWithin,omitempty"`
	// ReplaceAfter is how long a tablet may be dead before it is replaced.
	ReplaceAfter Duration `json:"replaceAfter,omitempty"`
	// ParallelRestarts is the number of shards that may restart a tablet at once.
	// +kubebuilder:validation:Minimum=1
	ParallelRestarts int32 `json:"parallelRestarts,omitempty"`

	// +kubebuilder:default={}
	Storage Storage `json:"storage,omitempty,omitzero"`
	// AntiAffinity keeps the tablets of a shard, and the etcd members, on different nodes. With
	// "preferred", they may share a node, whose loss can then lose acknowledged writes.
	// +kubebuilder:validation:Enum=required;preferred
	// +kubebuilder:default=required
	AntiAffinity string `json:"antiAffinity,omitempty"`
	// DrainSeconds is how long a terminating gateway waits for statements and transactions.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:default=600
	DrainSeconds int32 `json:"drainSeconds,omitempty"`
	// ImagePullSecrets are given to every pod.
	ImagePullSecrets []corev1.LocalObjectReference `json:"imagePullSecrets,omitempty"`
	Pods             Pods                          `json:"pods,omitempty,omitzero"`
}

// Duration is a period such as 30m, 12h or 14d.
//
// +kubebuilder:validation:Pattern=`^(\d+d|(\d+[hms])+)$`
type Duration string

// Keyspace describes one keyspace.
//
// +kubebuilder:validation:ExactlyOneOf=shards;ranges
type Keyspace struct {
	// +kubebuilder:validation:MinLength=1
	// +kubebuilder:validation:MaxLength=64
	Name string `json:"name"`
	// Shards is the number of shards. Changing it starts a reshard.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=1024
	Shards int32 `json:"shards,omitempty"`
	// Layout says how a number of shards becomes key ranges.
	// The default, incremental, splits the largest shards or merges the smallest neighbors.
	// +kubebuilder:validation:Enum=incremental;even
	Layout string `json:"layout,omitempty"`
	// Ranges lists the shards by key range instead, such as ["-40", "40-"].
	Ranges []string `json:"ranges,omitempty"`
	// Replicas is the number of replicas in each shard, besides its primary. The default is 2.
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=19
	Replicas *int32 `json:"replicas,omitempty"`
	// Rdonly is the number of tablets in each shard that never become primary.
	// +kubebuilder:validation:Minimum=0
	// +kubebuilder:validation:Maximum=19
	Rdonly int32 `json:"rdonly,omitempty"`
	// Durability says which replicas must acknowledge a commit.
	// +kubebuilder:validation:Enum=none;semi_sync;cross_cell
	Durability string `json:"durability,omitempty"`
	// TrashPeriod is how long DROP and TRUNCATE can be undone. Without it, the setting stays.
	TrashPeriod Duration `json:"trashPeriod,omitempty"`
	Restore     Restore  `json:"restore,omitempty,omitzero"`
}

// Restore fills a new keyspace from backups. It has no effect once the keyspace exists.
type Restore struct {
	// Keyspace is the keyspace that was backed up.
	Keyspace string `json:"keyspace"`
	// ToTime defaults to the latest restorable time.
	// +kubebuilder:validation:Format=date-time
	ToTime string `json:"toTime,omitempty"`
	// URL locates the backup storage of another cluster.
	URL string `json:"url,omitempty"`
	// Cluster is that cluster's ID.
	Cluster string `json:"cluster,omitempty"`
}

// Cell is a group of tablets and gateways that can fail together.
type Cell struct {
	// +kubebuilder:validation:Pattern=`^[a-z][a-z0-9]{0,15}$`
	Name string `json:"name"`
	// Zone confines the cell to the nodes with this topology.kubernetes.io/zone.
	// +kubebuilder:validation:MaxLength=63
	// +kubebuilder:default=""
	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="add a new cell instead"
	Zone string `json:"zone,omitempty"`
}

// Backups locates the backup storage, and schedules the backups of every keyspace.
//
// +kubebuilder:validation:ExactlyOneOf=url;volumeClaim
type Backups struct {
	// URL is s3://BUCKET/PREFIX.
	// +kubebuilder:validation:Pattern=`^s3://`
	URL string `json:"url,omitempty"`
	// CredentialsSecret names a Secret with environment variables such as AWS_ACCESS_KEY_ID.
	CredentialsSecret string `json:"credentialsSecret,omitempty"`
	// VolumeClaim names a ReadWriteMany claim to use instead of a URL.
	VolumeClaim string `json:"volumeClaim,omitempty"`
	// Schedule is a cron expression in UTC.
	Schedule string `json:"schedule,omitempty"`
	// Keep is the number of backups to keep.
	// +kubebuilder:validation:Minimum=1
	Keep int32 `json:"keep,omitempty"`
	// KeepFor is the period that stays restorable.
	KeepFor Duration `json:"keepFor,omitempty"`
	// Verify restores each scheduled backup as a test.
	Verify bool `json:"verify,omitempty"`
}

// Storage describes the persistent volumes.
type Storage struct {
	// Size is that of each tablet's volume. Smaller volumes are expanded if their class allows it.
	// +kubebuilder:default="20Gi"
	Size resource.Quantity `json:"size,omitempty,omitzero"`
	// ClassName is the storage class of new tablets, and of a new cluster's etcd members.
	ClassName *string `json:"className,omitempty"`
}

// Pods has the settings of each role's pods. A change restarts them one at a time.
type Pods struct {
	Tablet  Pod `json:"tablet,omitempty,omitzero"`
	Gateway Pod `json:"gateway,omitempty,omitzero"`
	Control Pod `json:"control,omitempty,omitzero"`
	Topo    Pod `json:"topo,omitempty,omitzero"`
}

// Pod has the settings of one role's pods.
type Pod struct {
	// Resources are those of the container. A tablet's buffer pool gets half of its memory request.
	Resources corev1.ResourceRequirements `json:"resources,omitempty,omitzero"`
	// Env can set the role's other flags, as in PELORUS_GATEWAY_REQUIRE_TLS: "true".
	Env map[string]string `json:"env,omitempty"`
	// Secrets are mounted at /secrets/NAME, for flags that name a file.
	Secrets            []string            `json:"secrets,omitempty"`
	Labels             map[string]string   `json:"labels,omitempty"`
	Annotations        map[string]string   `json:"annotations,omitempty"`
	NodeSelector       map[string]string   `json:"nodeSelector,omitempty"`
	Tolerations        []corev1.Toleration `json:"tolerations,omitempty"`
	PriorityClassName  string              `json:"priorityClassName,omitempty"`
	ServiceAccountName string              `json:"serviceAccountName,omitempty"`
}

// ClusterStatus is what the operator last observed.
type ClusterStatus struct {
	// Conditions has the types Accepted, Available and Ready.
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// Notes lists the work in progress, what it waits for, and drift.
	Notes []string `json:"notes,omitempty"`
	// Tablets is READY/RUNNING.
	Tablets string `json:"tablets,omitempty"`
	// Revision identifies the image and pod settings that the tablets are to have.
	Revision string `json:"revision,omitempty"`
	// LastEvent is the number of the reconciler's last event that has become a Kubernetes event.
	LastEvent int64 `json:"lastEvent,omitempty"`
	// AdminSecretVersion is the version of the Secret from which the SQL administrator was set.
	AdminSecretVersion string `json:"adminSecretVersion,omitempty"`
}
