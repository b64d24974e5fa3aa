// Package controller reconciles PelorusCluster resources. It runs etcd, the control nodes and the
// gateways, hands the spec to the control nodes, and serves them as the provider of tablets. It
// decides nothing about shards or primaries.
package controller

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/builder"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/controller"
	"sigs.k8s.io/controller-runtime/pkg/predicate"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/secrets"
	"github.com/pelorusdb/pelorus/operator/internal/tablets"
)

const (
	// interval separates the passes, because no Kubernetes event announces the reconciler's
	// progress.
	interval    = 5 * time.Second
	passTimeout = 2 * time.Minute
	// maxParallel is the number of clusters that are reconciled at once.
	maxParallel = 8
)

// Controller reconciles all clusters.
type Controller struct {
	// Cached reads from the manager's cache, and Live from the API server. A write that is based on
	// the cache fails if that was stale. Whatever follows from an absence is decided with Live.
	Cached, Live client.Client
	// Domain is that of manifest.Cluster.
	Domain string
	Log    *slog.Logger

	mu       sync.Mutex
	sessions map[client.ObjectKey]*session
}

// Register adds the controller to a manager.
func (c *Controller) Register(manager ctrl.Manager) error {
	edited := predicate.Or(predicate.GenerationChangedPredicate{}, predicate.AnnotationChangedPredicate{})
	return ctrl.NewControllerManagedBy(manager).
		For(&v1alpha1.PelorusCluster{}, builder.WithPredicates(edited)).
		Owns(&appsv1.StatefulSet{}).
		WithOptions(controller.Options{MaxConcurrentReconciles: maxParallel}).
		Complete(c)
}

// pass is one reconciliation of one cluster.
type pass struct {
	*Controller
	cluster  manifest.Cluster
	provider *tablets.Provider
	seen     observation
}

// Reconcile makes one pass, and records its outcome in the resource's status. ctx must last for as
// long as this process is the leader, because the provider's loop runs under it.
func (c *Controller) Reconcile(ctx context.Context, request ctrl.Request) (ctrl.Result, error) {
	leadership := ctx
	ctx, cancel := context.WithTimeout(ctx, passTimeout)
	defer cancel()
	// A stale copy would apply an earlier spec, which can cancel a reshard.
	resource := new(v1alpha1.PelorusCluster)
	err := c.Live.Get(ctx, request.NamespacedName, resource)
	if apierrors.IsNotFound(err) || resource.DeletionTimestamp != nil {
		c.closeSession(request.NamespacedName)
		return ctrl.Result{}, nil
	}
	if err != nil {
		return ctrl.Result{}, err
	}
	before := resource.DeepCopy()
	p := &pass{
		Controller: c, cluster: manifest.Cluster{PelorusCluster: resource, Domain: c.Domain},
		provider: &tablets.Provider{Cache: c.Cached, Live: c.Live, Resource: request.NamespacedName, Domain: c.Domain},
	}
	if p.seen.err = p.run(ctx, leadership); p.seen.err != nil {
		c.Log.WarnContext(ctx, "cannot reconcile the cluster", "cluster", request.Name, obs.Err(p.seen.err))
	}
	p.seen.summarize(p.cluster)
	p.announce(ctx, before.Status)
	if !equality.Semantic.DeepEqual(before.Status, resource.Status) {
		if err := c.Live.Status().Patch(ctx, resource, client.MergeFrom(before)); err != nil {
			return ctrl.Result{}, client.IgnoreNotFound(err)
		}
	}
	return ctrl.Result{RequeueAfter: interval}, nil
}

func (p *pass) run(ctx, leadership context.Context) error {
	if err := p.observe(ctx); err != nil {
		return err
	}
	keys, err := secrets.Ensure(ctx, p.Live, p.cluster)
	if err != nil {
		return err
	}
	// Certificates are renewed and tablets are served even while the spec is rejected.
	errs := []error{p.ensureSecrets(ctx, keys), p.ensureServices(ctx), p.ensureBudgets(ctx)}
	control := p.openSession(leadership, keys.Admin)
	if p.seen.rejection = p.cluster.Validate(); p.seen.rejection == nil {
		errs = append(errs, p.submit(ctx, control, keys.Admin))
	}
	if p.seen.rejection != nil {
		return errors.Join(errs...)
	}
	errs = append(errs, p.ensureOwnRoles(ctx))
	if p.seen.progress != nil {
		errs = append(errs, p.ensureRevision(ctx), p.expandVolumes(ctx))
	}
	return errors.Join(errs...)
}
