package manifest

import (
	"fmt"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
)

// Keys of the Secrets, which are also the names of files in a pod.
const (
	CAFile          = "ca.pem"
	CredentialsFile = "credentials.yaml"
	BackupKeyFile   = "backup.key"
	TokenFile       = "token"
)

const (
	secretsDir = "/etc/pelorus/"
	dataDir    = "/var/lib/pelorus/"
	backupsDir = "/backups/"
	dataVolume = "data"
	// userID is the user and group pelorus of the image.
	userID int64 = 999
)

// apiPorts serve each role's health check and metrics.
var apiPorts = map[certs.Role]int32{
	certs.Topo: topoPort, certs.Control: ControlPort, certs.Tablet: agentPort, certs.Gateway: gatewayHTTPPort,
}

// podSettings is what the user has chosen for the pods of one role. Its hash decides whether they
// restart, so a new field must be omitted when it is empty.
type podSettings struct {
	v1alpha1.Pod
	Image            string                        `json:"image"`
	ImagePullSecrets []corev1.LocalObjectReference `json:"imagePullSecrets,omitempty"`
	NeedsOwnNode     bool                          `json:"needsOwnNode,omitempty"`
	BackupSecret     string                        `json:"backupSecret,omitempty"`
	BackupClaim      string                        `json:"backupClaim,omitempty"`
}

func (c Cluster) podSettings(role certs.Role, pod v1alpha1.Pod) podSettings {
	settings := podSettings{Pod: pod, Image: c.Spec.Image, ImagePullSecrets: c.Spec.ImagePullSecrets}
	if role == certs.Tablet || role == certs.Topo {
		settings.NeedsOwnNode = c.Spec.AntiAffinity != "preferred"
	}
	if role == certs.Tablet || role == certs.Control {
		settings.BackupSecret = c.Spec.Backups.CredentialsSecret
		settings.BackupClaim = c.Spec.Backups.VolumeClaim
	}
	return settings
}

// workload describes a StatefulSet.
type workload struct {
	podSettings
	role certs.Role
	// suffix names the StatefulSet, and secret the Secret with its certificate and passwords.
	suffix, secret string
	// labels select its pods, and peers the pods that should run on different nodes.
	labels, peers map[string]string
	replicas      int32
	args          []string
	env           []corev1.EnvVar
	graceSeconds  int64
	// volumeSize is zero for a role without data.
	volumeSize resource.Quantity
}

func (c Cluster) statefulSet(w workload) *appsv1.StatefulSet {
	container := w.container()
	pod := corev1.PodSpec{
		ImagePullSecrets: w.ImagePullSecrets, NodeSelector: w.NodeSelector, Tolerations: w.Tolerations,
		PriorityClassName: w.PriorityClassName, ServiceAccountName: w.ServiceAccountName,
		AutomountServiceAccountToken: new(false),
		// A Service named pelorus-gateway would otherwise define variables that are read as flags.
		EnableServiceLinks:            new(false),
		TerminationGracePeriodSeconds: &w.graceSeconds,
		Affinity:                      &corev1.Affinity{PodAntiAffinity: w.antiAffinity()},
		SecurityContext: &corev1.PodSecurityContext{
			RunAsNonRoot: new(true), RunAsUser: new(userID), RunAsGroup: new(userID), FSGroup: new(userID),
			FSGroupChangePolicy: new(corev1.FSGroupChangeOnRootMismatch),
			SeccompProfile:      &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
		},
	}
	for _, cell := range c.Spec.Cells {
		if cell.Name == w.labels[CellLabel] && cell.Zone != "" {
			pod.NodeSelector = labels.Merge(pod.NodeSelector, labels.Set{corev1.LabelTopologyZone: cell.Zone})
		}
	}

	mount := func(name, path string, source corev1.VolumeSource) {
		pod.Volumes = append(pod.Volumes, corev1.Volume{Name: name, VolumeSource: source})
		container.VolumeMounts = append(container.VolumeMounts, corev1.VolumeMount{Name: name, MountPath: path})
	}
	secret := func(name string) corev1.VolumeSource {
		return corev1.VolumeSource{Secret: &corev1.SecretVolumeSource{SecretName: name, DefaultMode: new(int32(0o440))}}
	}
	mount("tmp", "/tmp", corev1.VolumeSource{EmptyDir: &corev1.EmptyDirVolumeSource{}})
	mount("identity", secretsDir, secret(c.ObjectName(w.secret)))
	for i, name := range w.Secrets {
		mount(fmt.Sprint("secret-", i), "/secrets/"+name, secret(name))
	}
	if w.BackupClaim != "" {
		mount("backups", backupsDir+w.BackupClaim, corev1.VolumeSource{
			PersistentVolumeClaim: &corev1.PersistentVolumeClaimVolumeSource{ClaimName: w.BackupClaim},
		})
	}
	var claims []corev1.PersistentVolumeClaim
	if !w.volumeSize.IsZero() {
		container.VolumeMounts = append(container.VolumeMounts,
			corev1.VolumeMount{Name: dataVolume, MountPath: dataDir})
		claims = append(claims, corev1.PersistentVolumeClaim{
			ObjectMeta: metav1.ObjectMeta{Name: dataVolume},
			Spec: corev1.PersistentVolumeClaimSpec{
				AccessModes:      []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce},
				StorageClassName: c.Spec.Storage.ClassName,
				Resources: corev1.VolumeResourceRequirements{
					Requests: corev1.ResourceList{corev1.ResourceStorage: w.volumeSize},
				},
			},
		})
	}
	pod.Containers = []corev1.Container{container}

	return &appsv1.StatefulSet{ObjectMeta: c.Owned(w.suffix, w.labels), Spec: appsv1.StatefulSetSpec{
		Replicas: &w.replicas, ServiceName: c.ObjectName(headless(w.role)),
		Selector: &metav1.LabelSelector{MatchLabels: w.labels},
		// The default policy waits for readiness before it adds or removes a pod, but the first
		// etcd member needs the second to become ready.
		PodManagementPolicy: appsv1.ParallelPodManagement,
		// A rolling update would restart a primary, or one etcd member while another is down.
		UpdateStrategy:       appsv1.StatefulSetUpdateStrategy{Type: appsv1.OnDeleteStatefulSetStrategyType},
		VolumeClaimTemplates: claims,
		Template: corev1.PodTemplateSpec{
			ObjectMeta: metav1.ObjectMeta{
				Labels: labels.Merge(w.Labels, w.labels), Annotations: maps.Clone(w.Annotations),
			},
			Spec: pod,
		},
	}}
}

// container has no liveness probe. Restarting a process does not restore a lost quorum, and it
// would interrupt a server's crash recovery. An agent restarts a hung server by itself.
func (w workload) container() corev1.Container {
	health := &corev1.HTTPGetAction{Path: "/healthz", Port: intstr.FromString("api")}
	if w.role == certs.Topo {
		health.Path = "/health"
	}
	container := corev1.Container{
		Name: string(w.role), Image: w.Image, Args: append(w.args, "--certs-dir="+secretsDir), Env: w.env,
		Resources: w.resources(w.role),
		Ports:     []corev1.ContainerPort{{Name: "api", ContainerPort: apiPorts[w.role]}},
		ReadinessProbe: &corev1.Probe{
			ProbeHandler: corev1.ProbeHandler{HTTPGet: health}, PeriodSeconds: 3, TimeoutSeconds: 5,
		},
		SecurityContext: &corev1.SecurityContext{
			AllowPrivilegeEscalation: new(false), ReadOnlyRootFilesystem: new(true),
			Capabilities: &corev1.Capabilities{Drop: []corev1.Capability{"ALL"}},
		},
		TerminationMessagePolicy: corev1.TerminationMessageFallbackToLogsOnError,
	}
	if w.role == certs.Gateway {
		container.Ports = append(container.Ports, corev1.ContainerPort{Name: "mysql", ContainerPort: gatewayPort})
	}
	for _, name := range slices.Sorted(maps.Keys(w.Env)) {
		container.Env = slices.DeleteFunc(container.Env, func(v corev1.EnvVar) bool { return v.Name == name })
		container.Env = append(container.Env, corev1.EnvVar{Name: name, Value: w.Env[name]})
	}
	if w.BackupSecret != "" {
		container.EnvFrom = []corev1.EnvFromSource{{
			SecretRef: &corev1.SecretEnvSource{LocalObjectReference: corev1.LocalObjectReference{Name: w.BackupSecret}},
		}}
	}
	return container
}

// resources always has requests. Without them, a pod is the first to be evicted, and gets so little
// CPU on a busy node that a primary loses its lease.
func (s podSettings) resources(role certs.Role) corev1.ResourceRequirements {
	requests := corev1.ResourceList{
		corev1.ResourceCPU: resource.MustParse("100m"), corev1.ResourceMemory: resource.MustParse("256Mi"),
	}
	if role == certs.Tablet || role == certs.Topo {
		requests[corev1.ResourceCPU] = resource.MustParse("250m")
	}
	if role == certs.Tablet {
		requests[corev1.ResourceMemory] = resource.MustParse("1Gi")
	}
	maps.Copy(requests, s.Resources.Limits) // as Kubernetes does for a missing request
	maps.Copy(requests, s.Resources.Requests)
	return corev1.ResourceRequirements{Requests: requests, Limits: s.Resources.Limits}
}

func (w workload) antiAffinity() *corev1.PodAntiAffinity {
	apart := func(key string) corev1.PodAffinityTerm {
		return corev1.PodAffinityTerm{TopologyKey: key, LabelSelector: &metav1.LabelSelector{MatchLabels: w.peers}}
	}
	rules := &corev1.PodAntiAffinity{PreferredDuringSchedulingIgnoredDuringExecution: []corev1.WeightedPodAffinityTerm{
		{Weight: 100, PodAffinityTerm: apart(corev1.LabelHostname)},
		{Weight: 100, PodAffinityTerm: apart(corev1.LabelTopologyZone)},
	}}
	if w.NeedsOwnNode {
		rules.RequiredDuringSchedulingIgnoredDuringExecution = []corev1.PodAffinityTerm{apart(corev1.LabelHostname)}
	}
	return rules
}
