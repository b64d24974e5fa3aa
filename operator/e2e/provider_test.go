package e2e

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/deploy/provider/providertest"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
	"github.com/pelorusdb/pelorus/operator/internal/secrets"
	"github.com/pelorusdb/pelorus/operator/internal/tablets"
)

// TestProvider runs without an operator or etcd, so the agents only wait.
func TestProvider(t *testing.T) {
	n := newNamespace(t, "provider")
	ctx := t.Context()
	n.kubectl(t, "apply", "-f", "../chart/crds")
	claim, cluster := n.guideObjects(t, "mariadb", "10.11")
	must(t, n.Create(ctx, claim))
	await(t, func() error { return n.Create(ctx, cluster.PelorusCluster) })
	publish := func(t *testing.T) (revision string) {
		config := cluster.RevisionConfig()
		must(t, n.Create(ctx, config))
		cluster.Status.Revision = config.Labels[manifest.RevisionLabel]
		must(t, n.Status().Update(ctx, cluster.PelorusCluster))
		return cluster.Status.Revision
	}
	first := publish(t)
	_, err := secrets.Ensure(ctx, n, cluster)
	must(t, err)
	p := tablets.Provider{Cache: n, Live: n, Resource: n.key(cluster.Name), Domain: cluster.Domain}
	podOf := func(t *testing.T, tablet *specv1.Instance) *corev1.Pod {
		return n.pod(t, cluster.TabletPod(tablet.GetName()))
	}

	providertest.Run(t, providertest.Fixture{
		Open: func(*testing.T) provider.Provider { return new(p) },
		Observe: func(t *testing.T, tablet *specv1.Instance) (seen providertest.Observation) {
			err := n.Get(ctx, n.key(cluster.TabletClaim(tablet.GetName())), new(corev1.PersistentVolumeClaim))
			must(t, client.IgnoreNotFound(err))
			seen.HasData = err == nil
			if pod := podOf(t, tablet); pod.UID != "" {
				seen.Processes = []string{string(pod.UID)}
				seen.Args = pod.Spec.Containers[0].Args
			}
			return seen
		},
		Crash: func(t *testing.T, tablet *specv1.Instance) { must(t, n.Delete(ctx, podOf(t, tablet))) },
	})

	tablet := &specv1.Instance{
		Name: new("zone1-1"), Role: specv1.Role_ROLE_TABLET.Enum(), Cell: new("zone1"), Keyspace: new("k"),
		Shard: new("-"), State: specv1.InstanceState_INSTANCE_STATE_RUNNING.Enum(),
		Settings: &specv1.Settings{Revision: &first},
	}
	oldImage := cluster.Spec.Image
	cluster.Spec.Image = "pelorus:next"
	cluster.Spec.ServerVersion = "11.8"
	second := publish(t)
	must(t, p.Ensure(ctx, tablet))
	pod := podOf(t, tablet)
	must(t, unless(pod.Spec.Containers[0].Image == oldImage, "a new tablet did not get its assigned, older revision"))
	isUndisturbed := func(t *testing.T) {
		now := podOf(t, tablet)
		must(t, unless(now.UID == pod.UID && now.DeletionTimestamp == nil, "the pod was deleted"))
	}

	t.Run("a revision without the assigned server is refused", func(t *testing.T) {
		mixed := proto.CloneOf(tablet)
		mixed.Settings = &specv1.Settings{Revision: &second, Server: &specv1.Server{Series: new("10.11")}}
		must(t, unless(p.Ensure(ctx, mixed) != nil, "Ensure succeeded"))
		isUndisturbed(t)
	})
	t.Run("an empty cache causes no action", func(t *testing.T) {
		blind := p
		blind.Cache = emptyCache{n}
		_, err := blind.Report(ctx)
		must(t, unless(err != nil, "Report succeeded"))
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		must(t, unless(blind.Ensure(ctx, tablet) != nil, "Ensure returned before a report could show its result"))
		isUndisturbed(t)
	})
	t.Run("a cordon is reported", func(t *testing.T) {
		await(t, func() error { return unless(podOf(t, tablet).Spec.NodeName != "", "the pod has no node") })
		for _, command := range []string{"cordon", "uncordon"} {
			n.kubectl(t, command, "node1")
			report, err := p.Report(ctx)
			if err != nil || report.GetInstances()[0].GetDraining() != (command == "cordon") {
				t.Errorf("after %s: %v, %v", command, report, err)
			}
		}
	})
	t.Run("lost keys are not replaced", func(t *testing.T) {
		n.kubectl(t, "delete", "secret", "shop-keys")
		_, err := secrets.Ensure(ctx, n, cluster)
		must(t, unless(err != nil, "a cluster with volumes got new keys"))
	})
}

// emptyCache finds no object.
type emptyCache struct{ client.Reader }

func (c emptyCache) Get(ctx context.Context, key client.ObjectKey, into client.Object, _ ...client.GetOption) error {
	key.Name = "absent"
	return c.Reader.Get(ctx, key, into)
}

func (emptyCache) List(context.Context, client.ObjectList, ...client.ListOption) error { return nil }
