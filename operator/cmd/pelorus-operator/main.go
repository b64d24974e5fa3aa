// Command pelorus-operator runs the PelorusCluster resources of one Kubernetes namespace. The chart
// in operator/chart installs it; see docs/guides/kubernetes.md.
package main

import (
	"errors"
	"flag"
	"log/slog"
	"os"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/cache"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/healthz"

	"github.com/pelorusdb/pelorus/internal/base/obs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/controller"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

func main() {
	namespace := flag.String("namespace", "", "namespace whose clusters to run")
	domain := flag.String("cluster-domain", "cluster.local", "DNS domain of the Kubernetes cluster")
	flag.Parse()
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	ctrl.SetLogger(logr.FromSlogHandler(log.Handler()))
	if err := run(*namespace, *domain, log); err != nil {
		log.Error("the operator has stopped", obs.Err(err))
		os.Exit(1)
	}
}

func run(namespace, domain string, log *slog.Logger) error {
	if namespace == "" {
		return errors.New("--namespace is required")
	}
	config, err := ctrl.GetConfig()
	if err != nil {
		return err
	}
	ours, err := labels.Parse(manifest.ClusterLabel)
	if err != nil {
		return err
	}
	v1alpha1.AddToScheme(scheme.Scheme)
	manager, err := ctrl.NewManager(config, ctrl.Options{
		Cache: cache.Options{
			DefaultNamespaces:    map[string]cache.Config{namespace: {}},
			DefaultLabelSelector: ours,
			DefaultTransform:     cache.TransformStripManagedFields(),
			ByObject: map[client.Object]cache.ByObject{
				&v1alpha1.PelorusCluster{}: {Label: labels.Everything()},
				&corev1.Node{}:             {Label: labels.Everything()},
			},
		},
		LeaderElection: true, LeaderElectionID: "pelorus-operator", LeaderElectionNamespace: namespace,
		LeaderElectionReleaseOnCancel: true,
		HealthProbeBindAddress:        ":8081",
	})
	if err != nil {
		return err
	}
	live, err := client.New(config, client.Options{Mapper: manager.GetRESTMapper()})
	if err != nil {
		return err
	}
	clusters := &controller.Controller{Cached: manager.GetClient(), Live: live, Domain: domain, Log: log}
	if err := errors.Join(clusters.Register(manager), manager.AddHealthzCheck("ping", healthz.Ping)); err != nil {
		return err
	}
	return manager.Start(ctrl.SetupSignalHandler())
}
