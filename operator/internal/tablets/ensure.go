package tablets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/spec"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/secrets"
)

const (
	pollInterval  = 500 * time.Millisecond
	ensureTimeout = manifest.TabletGraceSeconds*time.Second + time.Minute
)

// Ensure implements provider.Provider. It never deletes a pod by force, because the server on an
// unreachable node may still be running.
func (p *Provider) Ensure(ctx context.Context, want *specv1.Instance) error {
	if want.GetRole() != specv1.Role_ROLE_TABLET {
		return fmt.Errorf("run %s: only tablets can be assigned to Kubernetes", want.GetName())
	}
	ctx, cancel := context.WithTimeout(ctx, ensureTimeout)
	defer cancel()
	cluster, revisions, err := p.load(ctx, p.Live)
	if err != nil {
		return err
	}
	err = retry.Poll(ctx, pollInterval, func() (done bool, err error) {
		if want.GetState() == deleted {
			done, err = p.remove(ctx, cluster, want)
		} else {
			done, err = p.advance(ctx, cluster, revisions, want)
		}
		if apierrors.IsConflict(err) {
			return false, nil
		}
		if !done || err != nil {
			return false, err
		}
		// The next report must show the result.
		set, pod, err := p.objects(ctx, p.Cache, cluster, want)
		if err != nil || set == nil {
			return want.GetState() == deleted, err
		}
		cached, err := inEffect(set, pod)
		return spec.Fulfills(cached, want), err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("wait for pod %s: %w; check its node and the events of its StatefulSet",
			cluster.TabletPod(want.GetName()), err)
	}
	return err
}

// objects returns a tablet's StatefulSet and pod, either of which can be nil.
func (p *Provider) objects(
	ctx context.Context, from client.Reader, cluster manifest.Cluster, tablet *specv1.Instance,
) (*appsv1.StatefulSet, *corev1.Pod, error) {
	set, setErr := find[appsv1.StatefulSet](ctx, from, p.key(cluster.ObjectName(tablet.GetName())))
	pod, podErr := find[corev1.Pod](ctx, from, p.key(cluster.TabletPod(tablet.GetName())))
	return set, pod, cmp.Or(setErr, podErr)
}

// advance takes one step toward a running or stopped tablet.
func (p *Provider) advance(
	ctx context.Context, cluster manifest.Cluster, revisions map[string]manifest.Revision, want *specv1.Instance,
) (done bool, err error) {
	set, pod, err := p.objects(ctx, p.Live, cluster, want)
	if err != nil {
		return false, err
	}
	stored, err := inEffect(set, nil)
	if err != nil {
		return false, err
	}
	if !spec.Fulfills(stored, want) {
		if set != nil && want.GetState() == stopped {
			set.Spec.Replicas = new(int32(0))
			return false, p.Live.Update(ctx, set)
		}
		complete, err := withRevision(cluster, revisions, want, stored)
		if err != nil {
			return false, err
		}
		desired := cluster.Tablet(complete, revisions[complete.GetSettings().GetRevision()])
		if set == nil {
			return false, p.create(ctx, cluster, want, desired)
		}
		set.Spec.Replicas = desired.Spec.Replicas
		set.Spec.Template = desired.Spec.Template
		return false, p.Live.Update(ctx, set)
	}

	switch {
	case set.Status.ObservedGeneration < set.Generation:
		return false, nil // Kubernetes could still create a pod from the previous template
	case want.GetState() == stopped:
		return pod == nil, nil
	case pod == nil || pod.DeletionTimestamp != nil:
		return false, nil
	}
	current, err := inEffect(set, pod)
	if err != nil || spec.Fulfills(current, want) {
		return err == nil, err
	}
	return false, client.IgnoreNotFound(p.Live.Delete(ctx, pod, client.Preconditions{UID: &pod.UID}))
}

// withRevision completes an assignment with a revision and its server. stored can be nil.
func withRevision(
	cluster manifest.Cluster, revisions map[string]manifest.Revision, want, stored *specv1.Instance,
) (*specv1.Instance, error) {
	complete := proto.CloneOf(want)
	settings := provider.Complete(want.GetSettings(), stored.GetSettings())
	complete.Settings = settings
	// The template of a stopped tablet starts no pod, so any revision will do.
	isStopped := want.GetState() == stopped
	if settings.GetRevision() == "" || isStopped {
		settings.Revision = &cluster.Status.Revision
	}
	revision, exists := revisions[settings.GetRevision()]
	series := cmp.Or(settings.GetServer().GetSeries(), revision.Series)
	hasServer := exists && series == revision.Series
	if !hasServer && !isStopped {
		return nil, fmt.Errorf("start %s: there is no revision %s with server version %s; check serverVersion",
			want.GetName(), settings.GetRevision(), series)
	}
	settings.Server = revision.Server()
	return complete, nil
}

// create makes the Secret first, because the kubelet backs off from a pod whose Secret is missing.
func (p *Provider) create(
	ctx context.Context, cluster manifest.Cluster, tablet *specv1.Instance, set *appsv1.StatefulSet,
) error {
	keys, err := secrets.Ensure(ctx, p.Live, cluster)
	if err == nil {
		err = keys.EnsureTablet(ctx, p.Live, tablet)
	}
	if err == nil {
		err = p.Live.Create(ctx, set)
	}
	return client.IgnoreAlreadyExists(err) // the next step reads it
}

// remove takes one step toward a deleted tablet. This is the only place that deletes a volume
// claim.
func (p *Provider) remove(ctx context.Context, cluster manifest.Cluster, tablet *specv1.Instance) (done bool, _ error) {
	set, pod, err := p.objects(ctx, p.Live, cluster, tablet)
	if err != nil {
		return false, err
	}
	if set != nil && *set.Spec.Replicas > 0 {
		set.Spec.Replicas = new(int32(0))
		return false, p.Live.Update(ctx, set)
	}
	mayCreatePod := set != nil && set.Status.ObservedGeneration < set.Generation
	if pod != nil || mayCreatePod {
		return false, nil
	}
	claim, err := find[corev1.PersistentVolumeClaim](ctx, p.Live, p.key(cluster.TabletClaim(tablet.GetName())))
	if err != nil {
		return false, err
	}
	if claim != nil {
		if !labels.SelectorFromSet(cluster.ShardSelector(tablet)).Matches(labels.Set(claim.Labels)) {
			return false, fmt.Errorf("delete claim %s: its labels are not those of shard %s/%s; delete it by hand",
				claim.Name, tablet.GetKeyspace(), tablet.GetShard())
		}
		return false, client.IgnoreNotFound(p.Live.Delete(ctx, claim, client.Preconditions{UID: &claim.UID}))
	}
	if set != nil {
		return false, client.IgnoreNotFound(p.Live.Delete(ctx, set))
	}
	return true, client.IgnoreNotFound(p.Live.Delete(ctx, &corev1.Secret{ObjectMeta: cluster.Kept(tablet.GetName())}))
}
