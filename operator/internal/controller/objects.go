package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/secrets"
	"github.com/pelorusdb/pelorus/operator/internal/tablets"
)

// keptRevisions is the number of recent revisions that are kept even if no tablet has them.
const keptRevisions = 10

// ownRoles are those whose pods the operator creates without an assignment.
var ownRoles = []certs.Role{certs.Topo, certs.Control, certs.Gateway}

// list reads the cluster's objects of one kind.
func (p *pass) list(ctx context.Context, from client.Reader, into client.ObjectList, only ...client.ListOption) error {
	ours := client.MatchingLabels{manifest.ClusterLabel: p.cluster.Name}
	return from.List(ctx, into, append(only, client.InNamespace(p.cluster.Namespace), ours)...)
}

// create creates an object unless it exists. It leaves an existing one as it is, so that a user can
// give a Service another type, for example.
func (p *pass) create(ctx context.Context, object client.Object) error {
	key, existing := client.ObjectKeyFromObject(object), object.DeepCopyObject().(client.Object)
	if err := p.Cached.Get(ctx, key, existing); !apierrors.IsNotFound(err) {
		return err
	}
	return client.IgnoreAlreadyExists(p.Live.Create(ctx, object))
}

func (p *pass) observe(ctx context.Context) (err error) {
	var pods corev1.PodList
	if err := p.list(ctx, p.Cached, &pods); err != nil {
		return err
	}
	slices.SortFunc(pods.Items, func(a, b corev1.Pod) int { return strings.Compare(a.Name, b.Name) })
	p.seen.readyPods = map[certs.Role]int{}
	for _, pod := range pods.Items {
		if tablets.IsReady(&pod) {
			p.seen.readyPods[certs.Role(pod.Labels[manifest.RoleLabel])]++
		} else if problem := tablets.Problem(&pod); problem != "" {
			p.seen.podProblems = append(p.seen.podProblems, problem)
		}
	}
	p.seen.tablets, err = p.provider.List(ctx, p.cluster)
	return err
}

func (p *pass) ensureSecrets(ctx context.Context, keys *secrets.Keys) error {
	var errs []error
	ensure := func(write func(client.Client) error) {
		err := write(p.Cached)
		if apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) {
			err = write(p.Live)
		}
		errs = append(errs, err)
	}
	for _, role := range ownRoles {
		ensure(func(kube client.Client) error { return keys.EnsureRole(ctx, kube, role) })
	}
	for _, entry := range p.seen.tablets {
		ensure(func(kube client.Client) error { return keys.EnsureTablet(ctx, kube, entry.GetInstance()) })
	}
	return errors.Join(errs...)
}

func (p *pass) ensureServices(ctx context.Context) error {
	var errs []error
	for _, service := range p.cluster.Services() {
		errs = append(errs, p.create(ctx, service))
	}
	return errors.Join(errs...)
}

func (p *pass) ensureBudgets(ctx context.Context) error {
	wanted := map[string]*policyv1.PodDisruptionBudget{}
	for _, role := range ownRoles {
		budget := p.cluster.Budget(string(role), p.cluster.Selector(role))
		wanted[budget.Name] = budget
	}
	for _, entry := range p.seen.tablets {
		budget := p.cluster.ShardBudget(entry.GetInstance())
		wanted[budget.Name] = budget
	}
	var existing policyv1.PodDisruptionBudgetList
	errs := []error{p.list(ctx, p.Cached, &existing, client.HasLabels{manifest.ShardLabel})}
	for _, budget := range wanted {
		errs = append(errs, p.create(ctx, budget))
	}
	for _, budget := range existing.Items {
		if wanted[budget.Name] != nil {
			continue
		}
		var sets appsv1.StatefulSetList
		ofShard := client.MatchingLabels{manifest.ShardLabel: budget.Labels[manifest.ShardLabel]}
		err := p.list(ctx, p.Live, &sets, ofShard)
		if err == nil && len(sets.Items) == 0 {
			err = client.IgnoreNotFound(p.Live.Delete(ctx, &budget))
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// ensureRevision offers the resource's image and pod settings to the reconciler, which rolls them
// out.
func (p *pass) ensureRevision(ctx context.Context) error {
	// An image that cannot be pulled or started stops at etcd or the control nodes, and never
	// reaches a tablet. The gateways are no test, because they need tablets to become ready.
	if !p.seen.controlsAreCurrent && p.cluster.Status.Revision != "" {
		return nil
	}
	current := p.cluster.RevisionConfig()
	if err := p.create(ctx, current); err != nil {
		return err
	}
	if id := current.Labels[manifest.RevisionLabel]; p.cluster.Status.Revision != id {
		p.cluster.Status.Revision = id
		return nil
	}

	var configs corev1.ConfigMapList
	if err := p.list(ctx, p.Cached, &configs, client.HasLabels{manifest.RevisionLabel}); err != nil {
		return err
	}
	if len(configs.Items) <= keptRevisions || !p.seen.isConverged() {
		return nil
	}
	var sets appsv1.StatefulSetList
	if err := p.list(ctx, p.Live, &sets, client.HasLabels{manifest.TabletLabel}); err != nil {
		return err
	}
	inUse := map[string]bool{p.cluster.Status.Revision: true}
	for _, set := range sets.Items {
		tablet, err := manifest.InstanceOf(set.Spec.Template.ObjectMeta)
		if err != nil {
			return err
		}
		inUse[tablet.GetSettings().GetRevision()] = true
	}
	slices.SortFunc(configs.Items, func(a, b corev1.ConfigMap) int {
		return b.CreationTimestamp.Compare(a.CreationTimestamp.Time)
	})
	var errs []error
	for _, config := range configs.Items[keptRevisions:] {
		if !inUse[config.Labels[manifest.RevisionLabel]] {
			errs = append(errs, client.IgnoreNotFound(p.Live.Delete(ctx, &config)))
		}
	}
	return errors.Join(errs...)
}

func (p *pass) expandVolumes(ctx context.Context) error {
	var claims corev1.PersistentVolumeClaimList
	if err := p.list(ctx, p.Cached, &claims, client.HasLabels{manifest.TabletLabel}); err != nil {
		return err
	}
	size := p.cluster.Spec.Storage.Size
	for _, claim := range claims.Items {
		isTooSmall := claim.Spec.Resources.Requests.Storage().Cmp(size) < 0 &&
			claim.Status.Capacity.Storage().Cmp(size) < 0
		if claim.Status.Phase != corev1.ClaimBound || !isTooSmall {
			continue
		}
		claim.Spec.Resources.Requests[corev1.ResourceStorage] = size
		if err := p.Live.Update(ctx, &claim); err != nil && !apierrors.IsConflict(err) {
			return fmt.Errorf("expand claim %s to %s: %w", claim.Name, &size, err)
		}
	}
	return nil
}
