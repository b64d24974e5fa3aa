package controller

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/tablets"
)

// settleTime is how long a pod must have been ready before the next one stops. It lets clients and
// load balancers find the pod.
const settleTime = 10 * time.Second

// brokenAfter is how long a running pod may be unready before new settings replace it out of turn.
const brokenAfter = time.Minute

// ensureOwnRoles runs etcd, the control nodes and the gateways, and updates them in this order.
func (p *pass) ensureOwnRoles(ctx context.Context) error {
	if p.seen.readyPods[certs.Topo] > manifest.TopoMembers/2 {
		if err := p.create(ctx, p.cluster.JoinConfig()); err != nil {
			return err
		}
	}
	for _, role := range ownRoles {
		hasTurn := p.seen.progress != nil && len(p.seen.unsettled) == 0
		if err := p.ensureRole(ctx, role, hasTurn); err != nil {
			return fmt.Errorf("update the %s pods: %w", role, err)
		}
	}
	return nil
}

// ensureRole takes one step of a role's rollout. Without hasTurn, it restarts no pod that is ready.
func (p *pass) ensureRole(ctx context.Context, role certs.Role, hasTurn bool) error {
	sets := slices.DeleteFunc(p.cluster.StatefulSets(), func(set *appsv1.StatefulSet) bool {
		return set.Labels[manifest.RoleLabel] != string(role)
	})
	ofRole := client.MatchingLabels(p.cluster.Selector(role))
	// The cache may still show the pod that the previous pass has deleted as ready.
	var pods corev1.PodList
	if err := p.list(ctx, p.Live, &pods, ofRole); err != nil {
		return err
	}
	r := planRollout(sets, pods.Items, hasTurn, time.Now())
	if role == certs.Control {
		p.seen.controlsAreCurrent = r.done == r.wanted
	}
	if r.done < r.wanted {
		p.seen.unsettled = append(p.seen.unsettled,
			fmt.Sprintf("%s pods that are ready and up to date: %d of %d", role, r.done, r.wanted))
	}

	// A healthy role keeps its template until its turn, so that an evicted pod does not return with
	// an image that has not run yet.
	mayChangeTemplate := hasTurn || len(r.restart) > 0 || r.missing == r.wanted
	hasTemplates := true
	for _, desired := range sets {
		isInUse, err := p.ensureStatefulSet(ctx, desired, mayChangeTemplate)
		if err != nil {
			return err
		}
		hasTemplates = hasTemplates && isInUse
	}
	if !hasTemplates {
		return nil
	}
	for _, pod := range r.restart {
		if err := p.Live.Delete(ctx, pod, client.Preconditions{UID: &pod.UID}); err != nil {
			return client.IgnoreNotFound(err)
		}
		p.event(ctx, corev1.EventTypeNormal, "Restarting", "pod "+pod.Name+" gets a new image or new settings")
	}
	if r.done < r.wanted {
		return nil
	}

	// The gateways of a removed cell stop only now that the others serve.
	var existing appsv1.StatefulSetList
	errs := []error{p.list(ctx, p.Cached, &existing, ofRole)}
	for _, set := range existing.Items {
		if !slices.ContainsFunc(sets, func(s *appsv1.StatefulSet) bool { return s.Name == set.Name }) {
			errs = append(errs, client.IgnoreNotFound(p.Live.Delete(ctx, &set)))
		}
	}
	return errors.Join(errs...)
}

// ensureStatefulSet reports whether Kubernetes now makes new pods from the desired template.
func (p *pass) ensureStatefulSet(ctx context.Context, desired *appsv1.StatefulSet, mayChange bool) (bool, error) {
	set := new(appsv1.StatefulSet)
	if err := p.Cached.Get(ctx, client.ObjectKeyFromObject(desired), set); apierrors.IsNotFound(err) {
		return false, p.create(ctx, desired)
	} else if err != nil {
		return false, err
	}
	isCurrent := templateID(set) == templateID(desired)
	if !isCurrent && mayChange {
		set.Spec.Template = desired.Spec.Template
	} else if *set.Spec.Replicas == *desired.Spec.Replicas {
		return isCurrent && set.Status.ObservedGeneration == set.Generation, nil
	}
	set.Spec.Replicas = desired.Spec.Replicas
	if err := p.Live.Update(ctx, set); !apierrors.IsConflict(err) {
		return false, err
	}
	return false, nil
}

func templateID(set *appsv1.StatefulSet) string {
	return set.Spec.Template.Annotations[manifest.TemplateAnnotation]
}

// rollout is the state of a role's pods.
type rollout struct {
	// Of the wanted pods, done are ready and up to date, and missing do not exist.
	wanted, done, missing int
	restart               []*corev1.Pod
}

// planRollout restarts a ready pod only while all others are ready. An outdated pod that does not
// run is restarted at once, because the new settings may be the repair.
func planRollout(sets []*appsv1.StatefulSet, pods []corev1.Pod, hasTurn bool, now time.Time) rollout {
	var r rollout
	var next *corev1.Pod
	settled := 0
	for _, set := range sets {
		for ordinal := range *set.Spec.Replicas {
			r.wanted++
			name := fmt.Sprintf("%s-%d", set.Name, ordinal)
			i := slices.IndexFunc(pods, func(pod corev1.Pod) bool { return pod.Name == name })
			if i < 0 {
				r.missing++
				continue
			}
			pod := &pods[i]
			if tablets.IsReady(pod) && now.Sub(readinessChangedAt(pod)) >= settleTime {
				settled++
			}
			isCurrent := pod.Annotations[manifest.TemplateAnnotation] == templateID(set)
			// A short outage of etcd makes all pods of a role unready, and is no reason to stop
			// them.
			isBroken := tablets.Problem(pod) != "" || now.Sub(readinessChangedAt(pod)) >= brokenAfter
			switch {
			case tablets.IsReady(pod) && isCurrent:
				r.done++
			case tablets.IsReady(pod):
				next = pod
			case !isCurrent && isBroken && pod.DeletionTimestamp == nil:
				r.restart = append(r.restart, pod)
			}
		}
	}
	if next != nil && hasTurn && settled == r.wanted {
		r.restart = append(r.restart, next)
	}
	return r
}

func readinessChangedAt(pod *corev1.Pod) time.Time {
	for _, c := range pod.Status.Conditions {
		if c.Type == corev1.PodReady {
			return c.LastTransitionTime.Time
		}
	}
	return pod.CreationTimestamp.Time
}
