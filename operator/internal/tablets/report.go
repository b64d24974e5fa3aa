// Package tablets is the provider that runs each tablet of a cluster in its own StatefulSet. All of
// its state is in Kubernetes objects.
package tablets

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

const (
	running = specv1.InstanceState_INSTANCE_STATE_RUNNING
	stopped = specv1.InstanceState_INSTANCE_STATE_STOPPED
	deleted = specv1.InstanceState_INSTANCE_STATE_DELETED
)

// Provider implements provider.Provider for one resource.
type Provider struct {
	// Cache serves the frequent reports. Every change is decided on what Live reads.
	Cache client.Reader
	Live  client.Client
	// Resource names the PelorusCluster, and Domain is that of manifest.Cluster.
	Resource client.ObjectKey
	Domain   string
}

func (p *Provider) key(name string) client.ObjectKey {
	return client.ObjectKey{Namespace: p.Resource.Namespace, Name: name}
}

// load returns the resource and its revisions by ID.
func (p *Provider) load(
	ctx context.Context, from client.Reader,
) (manifest.Cluster, map[string]manifest.Revision, error) {
	cluster := manifest.Cluster{PelorusCluster: new(v1alpha1.PelorusCluster), Domain: p.Domain}
	if err := from.Get(ctx, p.Resource, cluster.PelorusCluster); err != nil {
		return cluster, nil, err
	}
	var configs corev1.ConfigMapList
	err := from.List(ctx, &configs, client.InNamespace(cluster.Namespace),
		client.MatchingLabels{manifest.ClusterLabel: cluster.Name}, client.HasLabels{manifest.RevisionLabel})
	if err != nil {
		return cluster, nil, err
	}
	revisions := map[string]manifest.Revision{}
	for _, config := range configs.Items {
		if revisions[config.Labels[manifest.RevisionLabel]], err = manifest.RevisionOf(&config); err != nil {
			return cluster, nil, err
		}
	}
	if _, exists := revisions[cluster.Status.Revision]; !exists {
		return cluster, nil, fmt.Errorf("the current revision of cluster %s is not stored yet", cluster.Name)
	}
	return cluster, revisions, nil
}

// Report implements provider.Provider.
func (p *Provider) Report(ctx context.Context) (*specv1.Report, error) {
	cluster, revisions, err := p.load(ctx, p.Cache)
	if err != nil {
		return nil, err
	}
	report := &specv1.Report{
		Provider: new("kubernetes"), Roles: []specv1.Role{specv1.Role_ROLE_TABLET}, Revision: &cluster.Status.Revision,
		// Listing the servers of earlier revisions would let the reconciler pair one with this
		// image.
		Servers: []*specv1.Server{revisions[cluster.Status.Revision].Server()},
	}
	report.Instances, err = p.List(ctx, cluster)
	return report, err
}

// List describes the tablets in the cache, by name.
func (p *Provider) List(ctx context.Context, cluster manifest.Cluster) ([]*specv1.InstanceReport, error) {
	var sets appsv1.StatefulSetList
	ours := client.MatchingLabels(cluster.Selector(certs.Tablet))
	if err := p.Cache.List(ctx, &sets, client.InNamespace(cluster.Namespace), ours); err != nil {
		return nil, err
	}
	slices.SortFunc(sets.Items, func(a, b appsv1.StatefulSet) int { return strings.Compare(a.Name, b.Name) })
	var entries []*specv1.InstanceReport
	for _, set := range sets.Items {
		pod, err := find[corev1.Pod](ctx, p.Cache, p.key(cluster.TabletPod(set.Labels[manifest.TabletLabel])))
		if err != nil {
			return nil, err
		}
		entry := &specv1.InstanceReport{Ready: new(pod != nil && IsReady(pod))}
		if entry.Instance, err = inEffect(&set, pod); err != nil {
			return nil, err
		}
		entries = append(entries, entry)
		if pod == nil {
			continue
		}
		// A new pod is normally unschedulable until its volume is bound, which is no failed step.
		isNew := time.Since(pod.CreationTimestamp.Time) < time.Minute
		if problem := Problem(pod); problem != "" && !isNew {
			entry.Error = &problem
		}
		if pod.Spec.NodeName == "" {
			continue
		}
		node, err := find[corev1.Node](ctx, p.Cache, client.ObjectKey{Name: pod.Spec.NodeName})
		if err != nil {
			return nil, err
		}
		if node != nil {
			entry.Draining = &node.Spec.Unschedulable
		}
	}
	return entries, nil
}

// inEffect returns a tablet as its pod runs it, even if that is terminating. Without a pod, the
// StatefulSet decides. Without either, it returns nil.
func inEffect(set *appsv1.StatefulSet, pod *corev1.Pod) (*specv1.Instance, error) {
	if pod != nil {
		return manifest.InstanceOf(pod.ObjectMeta)
	}
	if set == nil {
		return nil, nil
	}
	tablet, err := manifest.InstanceOf(set.Spec.Template.ObjectMeta)
	if err == nil && *set.Spec.Replicas == 0 {
		tablet.State = stopped.Enum()
	}
	return tablet, err
}

// IsReady reports whether a pod passes its readiness probe and is not terminating.
func IsReady(pod *corev1.Pod) bool {
	return pod.DeletionTimestamp == nil && slices.ContainsFunc(pod.Status.Conditions, func(c corev1.PodCondition) bool {
		return c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue
	})
}

// Problem says why a pod does not run. It is empty for one that runs or is starting normally.
func Problem(pod *corev1.Pod) string {
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse {
			return fmt.Sprintf("pod %s is not scheduled: %s", pod.Name, c.Message)
		}
	}
	for _, status := range pod.Status.ContainerStatuses {
		waiting, exit := status.State.Waiting, status.LastTerminationState.Terminated
		switch {
		case waiting == nil, waiting.Reason == "ContainerCreating", waiting.Reason == "PodInitializing":
		case exit != nil:
			log := strings.TrimSpace(exit.Message)
			lastLine := log[strings.LastIndexByte(log, '\n')+1:]
			return fmt.Sprintf("pod %s exited with status %d (%s): %s", pod.Name, exit.ExitCode, exit.Reason, lastLine)
		default:
			return fmt.Sprintf("pod %s cannot start (%s): %s", pod.Name, waiting.Reason, waiting.Message)
		}
	}
	return ""
}

// find returns an object, or nil if it does not exist.
func find[T any, P interface {
	*T
	client.Object
}](ctx context.Context, from client.Reader, key client.ObjectKey) (P, error) {
	object := P(new(T))
	if err := from.Get(ctx, key, object); err != nil {
		return nil, client.IgnoreNotFound(err)
	}
	return object, nil
}
