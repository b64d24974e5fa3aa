package manifest

import (
	"encoding/json"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
)

const (
	// instanceAnnotation, on a tablet's pod, is the assignment that it was made from.
	instanceAnnotation = v1alpha1.Group + "/instance"
	revisionKey        = "revision.json"
	// TabletGraceSeconds covers a planned reparent, and a shutdown that flushes a large buffer
	// pool.
	TabletGraceSeconds = 900
)

// Revision is one version of the tablets' image and pod settings. Earlier ones are kept during a
// rollout, because a new replica may need the server of a primary that has not been upgraded.
type Revision struct {
	podSettings
	Flavor string `json:"flavor"`
	Series string `json:"series"`
}

// Server returns the server in the revision's image.
func (r Revision) Server() *specv1.Server {
	return &specv1.Server{Flavor: &r.Flavor, Series: &r.Series}
}

// RevisionConfig returns the ConfigMap with the revision that the resource describes. Its
// RevisionLabel is the revision's ID. It outlasts the resource, like the assignments that name it.
func (c Cluster) RevisionConfig() *corev1.ConfigMap {
	revision := Revision{c.podSettings(certs.Tablet, c.Spec.Pods.Tablet), c.Spec.Flavor, c.Spec.ServerVersion}
	id := hash(revision)
	config := &corev1.ConfigMap{
		ObjectMeta: c.Kept("revision-" + id), Immutable: new(true),
		Data: map[string]string{revisionKey: string(toJSON(revision))},
	}
	config.Labels[RevisionLabel] = id
	return config
}

// RevisionOf reads a ConfigMap from RevisionConfig.
func RevisionOf(config *corev1.ConfigMap) (Revision, error) {
	var revision Revision
	if err := json.Unmarshal([]byte(config.Data[revisionKey]), &revision); err != nil {
		return revision, fmt.Errorf("read ConfigMap %s: %w", config.Name, err)
	}
	return revision, nil
}

// TabletPod returns the name of a tablet's pod.
func (c Cluster) TabletPod(alias string) string { return c.ObjectName(alias) + "-0" }

// TabletClaim returns the name of a tablet's PersistentVolumeClaim.
func (c Cluster) TabletClaim(alias string) string { return dataVolume + "-" + c.TabletPod(alias) }

// ShardSelector returns the labels that all tablets of a tablet's shard have.
func (c Cluster) ShardSelector(tablet *specv1.Instance) map[string]string {
	return labels.Merge(c.Selector(certs.Tablet), labels.Set{ShardLabel: hash(tablet.GetKeyspace(), tablet.GetShard())})
}

// ShardBudget returns the disruption budget of a tablet's shard.
func (c Cluster) ShardBudget(tablet *specv1.Instance) *policyv1.PodDisruptionBudget {
	selector := c.ShardSelector(tablet)
	return c.Budget("shard-"+selector[ShardLabel], selector)
}

// Tablet returns a StatefulSet for one tablet. Kubernetes then replaces a lost pod or claim without
// the operator, but never restarts the pod for a new template.
func (c Cluster) Tablet(tablet *specv1.Instance, revision Revision) *appsv1.StatefulSet {
	alias := tablet.GetName()
	requests := revision.resources(certs.Tablet).Requests
	w := workload{
		podSettings: revision.podSettings, role: certs.Tablet, suffix: alias, secret: alias,
		peers:  c.ShardSelector(tablet),
		labels: labels.Merge(c.ShardSelector(tablet), labels.Set{TabletLabel: alias, CellLabel: tablet.GetCell()}),
		args: slices.Concat(provider.Args(tablet), c.clientArgs(), []string{
			"--host=" + c.PodHost(certs.Tablet, c.TabletPod(alias)), "--bind=0.0.0.0", "--server-bind=0.0.0.0",
			"--dir=" + dataDir + "tablet", "--stop-server",
		}),
		env: []corev1.EnvVar{
			{Name: "PELORUS_TABLET_BUFFER_POOL_BYTES", Value: fmt.Sprint(requests.Memory().Value() / 2)},
		},
		graceSeconds: TabletGraceSeconds, volumeSize: c.Spec.Storage.Size,
	}
	if tablet.GetSettings().GetBackupUrl() != "" {
		w.args = append(w.args, "--backup-key-file="+secretsDir+BackupKeyFile)
	}
	if tablet.GetState() == specv1.InstanceState_INSTANCE_STATE_RUNNING {
		w.replicas = 1
	}
	set := c.statefulSet(w)
	assignment, err := protojson.Marshal(tablet)
	if err != nil {
		panic(err) // it was decoded from a valid message
	}
	metav1.SetMetaDataAnnotation(&set.Spec.Template.ObjectMeta, instanceAnnotation, string(assignment))
	return set
}

// InstanceOf returns the tablet that a pod, or a pod template, runs.
func InstanceOf(pod metav1.ObjectMeta) (*specv1.Instance, error) {
	tablet := new(specv1.Instance)
	decoder := protojson.UnmarshalOptions{DiscardUnknown: true}
	if err := decoder.Unmarshal([]byte(pod.Annotations[instanceAnnotation]), tablet); err != nil {
		return nil, fmt.Errorf("read %s of tablet %s: %w", instanceAnnotation, pod.Labels[TabletLabel], err)
	}
	tablet.State = specv1.InstanceState_INSTANCE_STATE_RUNNING.Enum()
	return tablet, nil
}
