package controller

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

func TestRolloutKeepsTheQuorum(t *testing.T) {
	now := time.Now()
	topo := manifest.Cluster{PelorusCluster: new(v1alpha1.PelorusCluster)}.StatefulSets()[:1]
	for _, c := range []struct {
		pods    string
		hasTurn bool
		restart string
	}{
		{"old old old", true, "2"},
		{"old old old", false, ""},
		{"old old new", true, "1"},
		{"new new new", true, ""},
		{"old old", true, ""},
		{"old old new,recently", true, ""},
		{"old old new,unready", true, ""},
		{"old old old,terminating", true, ""},
		{"old,unready old old", true, "0"},
		{"old,unready old,unready old,unready", false, "012"},
		{"old,unready,recently old old", true, ""},
	} {
		var pods []corev1.Pod
		for i, state := range strings.Fields(c.pods) {
			pod := corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: fmt.Sprint(topo[0].Name, "-", i)}}
			ready := corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionTrue}
			for word := range strings.SplitSeq(state, ",") {
				switch word {
				case "new":
					pod.Annotations = topo[0].Spec.Template.Annotations
				case "unready":
					ready.Status = corev1.ConditionFalse
				case "recently":
					ready.LastTransitionTime.Time = now
				case "terminating":
					pod.DeletionTimestamp = &metav1.Time{Time: now}
				}
			}
			pod.Status.Conditions = []corev1.PodCondition{ready}
			pods = append(pods, pod)
		}
		got := ""
		for _, pod := range planRollout(topo, pods, c.hasTurn, now).restart {
			got += strings.TrimPrefix(pod.Name, topo[0].Name+"-")
		}
		if got != c.restart {
			t.Errorf("%+v: restarts %q", c, got)
		}
	}
}

func TestReadyNeedsCurrentEvidence(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*observation)
		reason string
	}{
		"drift alone":        {func(*observation) {}, "Converged"},
		"no answer":          {func(o *observation) { o.progress = nil }, reasonWaiting},
		"status of old spec": {func(o *observation) { o.progress.Generation = new(uint64(2)) }, reasonWaiting},
		"old revision":       {func(o *observation) { o.tablets[0].Instance.Settings = nil }, reasonWorking},
		"unready tablet":     {func(o *observation) { o.tablets[0].Ready = nil }, reasonWorking},
		"no tablet":          {func(o *observation) { o.tablets = nil }, reasonWorking},
		"rejected":           {func(o *observation) { o.rejection = errors.New("no") }, reasonRejected},
	} {
		cluster := manifest.Cluster{PelorusCluster: new(v1alpha1.PelorusCluster)}
		seen := observation{
			progress: &controlv1.GetSpecResponse{Generation: new(uint64(1)), Status: &specv1.Status{
				Generation: new(uint64(1)), Converged: new(true),
				Notes: []*specv1.Note{{Kind: specv1.NoteKind_NOTE_KIND_DRIFT.Enum()}},
			}},
			tablets: []*specv1.InstanceReport{{Ready: new(true), Instance: &specv1.Instance{
				State:    specv1.InstanceState_INSTANCE_STATE_RUNNING.Enum(),
				Settings: &specv1.Settings{Revision: new(cluster.RevisionConfig().Labels[manifest.RevisionLabel])},
			}}},
		}
		c.change(&seen)
		seen.summarize(cluster)
		if got := meta.FindStatusCondition(cluster.Status.Conditions, v1alpha1.Ready); got.Reason != c.reason {
			t.Errorf("%s: %+v, want reason %s", name, got, c.reason)
		}
	}
}
