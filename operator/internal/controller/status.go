package controller

import (
	"context"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

// maxNotes and maxMessage, in characters, keep the resource small.
const maxNotes, maxMessage = 30, 1000

// Reasons of the condition Ready.
const (
	reasonRejected = "Rejected"
	reasonError    = "OperatorError"
	reasonPod      = "PodNotRunning"
	reasonFailed   = "StepFailed"
	reasonApproval = "AwaitingApproval"
	reasonWorking  = "Working"
	reasonWaiting  = "Waiting"
)

// observation is what one pass has found.
type observation struct {
	readyPods   map[certs.Role]int
	podProblems []string
	tablets     []*specv1.InstanceReport
	// unsettled describes each of ownRoles that has pods that are outdated or not ready.
	unsettled          []string
	controlsAreCurrent bool
	// progress is set if the control nodes have the resource's spec, and rejection if it is
	// invalid.
	progress  *controlv1.GetSpecResponse
	rejection error
	err       error
}

// reconcilerStatus returns nil unless the reconciler has seen the resource's spec.
func (o *observation) reconcilerStatus() *specv1.Status {
	if status := o.progress.GetStatus(); status.GetGeneration() == o.progress.GetGeneration() {
		return status
	}
	return nil
}

func (o *observation) isConverged() bool { return o.reconcilerStatus().GetConverged() }

// summarize sets the conditions, the notes and the count of tablets.
func (o *observation) summarize(cluster manifest.Cluster) {
	status := &cluster.Status
	set := func(kind string, value metav1.ConditionStatus, reason, message string) {
		meta.SetStatusCondition(&status.Conditions, metav1.Condition{
			Type: kind, Status: value, Reason: reason, Message: shorten(message),
			ObservedGeneration: cluster.Generation,
		})
	}
	// The first obstacle becomes the reason of the condition Ready.
	firstReason := ""
	status.Notes = nil
	note := func(reason, message string) {
		if len(status.Notes) == 0 {
			firstReason = reason
		}
		if len(status.Notes) < maxNotes {
			status.Notes = append(status.Notes, shorten(message))
		}
	}
	copyNotes := func(kind specv1.NoteKind, reason string) {
		for _, n := range o.reconcilerStatus().GetNotes() {
			if n.GetKind() == kind {
				note(reason, n.GetScope()+": "+n.GetMessage())
			}
		}
	}

	switch {
	case o.rejection != nil:
		set(v1alpha1.Accepted, metav1.ConditionFalse, reasonRejected, o.rejection.Error())
		note(reasonRejected, o.rejection.Error())
	case o.progress == nil:
		set(v1alpha1.Accepted, metav1.ConditionUnknown, reasonWaiting, "no control node has answered")
	default:
		set(v1alpha1.Accepted, metav1.ConditionTrue, "Stored", "the control nodes have the spec")
	}
	gateways := fmt.Sprintf("ready gateways: %d of %d", o.readyPods[certs.Gateway], cluster.Spec.Gateways)
	switch {
	case o.readyPods == nil:
		set(v1alpha1.Available, metav1.ConditionUnknown, reasonError, "the pods could not be listed")
	case o.readyPods[certs.Gateway] == 0:
		set(v1alpha1.Available, metav1.ConditionFalse, "NoGateway", gateways)
	default:
		set(v1alpha1.Available, metav1.ConditionTrue, "Serving", gateways)
	}

	if o.err != nil {
		note(reasonError, o.err.Error())
	}
	for _, problem := range o.podProblems {
		note(reasonPod, problem)
	}
	copyNotes(specv1.NoteKind_NOTE_KIND_FAILED, reasonFailed)
	copyNotes(specv1.NoteKind_NOTE_KIND_APPROVAL, reasonApproval)
	copyNotes(specv1.NoteKind_NOTE_KIND_WORKING, reasonWorking)
	for _, message := range o.unsettled {
		note(reasonWorking, message)
	}
	copyNotes(specv1.NoteKind_NOTE_KIND_WAITING, reasonWaiting)

	// The reconciler's status can be older than a new revision, or than the loss of a StatefulSet.
	revision := cluster.RevisionConfig().Labels[manifest.RevisionLabel]
	var running, ready, outdated int
	for _, entry := range o.tablets {
		if entry.GetInstance().GetState() != specv1.InstanceState_INSTANCE_STATE_RUNNING {
			continue
		}
		running++
		if entry.GetReady() {
			ready++
		}
		if entry.GetInstance().GetSettings().GetRevision() != revision {
			outdated++
		}
	}
	status.Tablets = fmt.Sprintf("%d/%d", ready, running)
	if ready < running || running == 0 {
		note(reasonWorking, fmt.Sprintf("ready tablets: %d of %d", ready, running))
	}
	if outdated > 0 {
		note(reasonWorking, fmt.Sprintf("tablets with an earlier image or pod settings: %d", outdated))
	}
	if len(status.Notes) == 0 && !o.isConverged() {
		note(reasonWaiting, "the control nodes have not yet reported on this spec")
	}

	if len(status.Notes) == 0 {
		set(v1alpha1.Ready, metav1.ConditionTrue, "Converged", "the cluster matches the spec")
	} else {
		set(v1alpha1.Ready, metav1.ConditionFalse, firstReason, status.Notes[0])
	}
	copyNotes(specv1.NoteKind_NOTE_KIND_DRIFT, "")
	copyNotes(specv1.NoteKind_NOTE_KIND_SCHEDULED, "")
}

func shorten(message string) string {
	return fmt.Sprintf("%.*s", maxMessage, strings.ReplaceAll(message, "\n", "; "))
}

// announce creates events for the reconciler's new actions, and for a new reason of Ready.
func (p *pass) announce(ctx context.Context, before v1alpha1.ClusterStatus) {
	status := &p.cluster.Status
	for _, e := range p.seen.progress.GetEvents() {
		status.LastEvent = int64(e.GetSequence())
		if status.LastEvent > before.LastEvent {
			p.event(ctx, corev1.EventTypeNormal, "Reconciled", e.GetScope()+": "+e.GetMessage())
		}
	}
	was := meta.FindStatusCondition(before.Conditions, v1alpha1.Ready)
	now := meta.FindStatusCondition(status.Conditions, v1alpha1.Ready)
	switch {
	case was != nil && was.Reason == now.Reason, now.Reason == reasonWorking, now.Reason == reasonWaiting:
	case slices.Contains([]string{reasonRejected, reasonError, reasonPod, reasonFailed}, now.Reason):
		p.event(ctx, corev1.EventTypeWarning, now.Reason, now.Message)
	default:
		p.event(ctx, corev1.EventTypeNormal, now.Reason, now.Message)
	}
}

// event does not use client-go's recorder, which merges events that differ only in their messages.
func (p *pass) event(ctx context.Context, severity, reason, message string) {
	now := metav1.Now()
	err := p.Live.Create(ctx, &corev1.Event{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: p.cluster.Namespace, Name: fmt.Sprintf("%s.%x", p.cluster.Name, now.UnixNano()),
		},
		InvolvedObject: corev1.ObjectReference{
			APIVersion: v1alpha1.GroupVersion.String(), Kind: "PelorusCluster",
			Namespace: p.cluster.Namespace, Name: p.cluster.Name, UID: p.cluster.UID,
		},
		Type: severity, Reason: reason, Message: shorten(message), Count: 1, FirstTimestamp: now, LastTimestamp: now,
		Source: corev1.EventSource{Component: "pelorus-operator"},
	})
	if err != nil {
		p.Log.WarnContext(ctx, "cannot create an event", "cluster", p.cluster.Name, "message", message, obs.Err(err))
	}
}
