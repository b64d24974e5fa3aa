// Package e2e tests the operator in real pods. The tests run on the node of scripts/kube-node.sh:
//
//	make test-full AREA=kubernetes
package e2e

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/yaml"
	"k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/base/version"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

const waitTimeout = 20 * time.Minute

var keep = flag.Bool("keep", false, "keep the namespaces, so that -run can repeat single stages on the same node")

// namespace is one test's part of the node.
type namespace struct {
	client.Client
	name string
}

func requireNode(t *testing.T) {
	testenv.Require(t, testenv.Full)
	// This also keeps the tests away from any cluster in the user's kubeconfig.
	if os.Getenv("PELORUS_NODE") == "" {
		t.Skip("needs the node of scripts/kube-node.sh, which needs root and micromamba")
	}
}

func newNamespace(t *testing.T, name string) *namespace {
	requireNode(t)
	ctrl.SetLogger(logr.Discard())
	v1alpha1.AddToScheme(scheme.Scheme)
	kube, err := client.New(ctrl.GetConfigOrDie(), client.Options{})
	must(t, err)
	n := &namespace{Client: kube, name: name}
	must(t, client.IgnoreAlreadyExists(n.Create(t.Context(), &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{
		Name: name, Labels: map[string]string{"pod-security.kubernetes.io/enforce": "restricted"},
	}})))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(n.kubectl(t, "get", "pods"))
			run(t, "cp", "-rT", "/var/log/pods", "/var/log/failed-"+name)
		}
		if !*keep {
			// The namespace would take half of the pods' grace period, however soon they end.
			n.kubectl(t, "delete", "namespace", name, "--wait=false")
			n.kubectl(t, "delete", "pods", "--all")
		}
	})
	return n
}

func (n *namespace) key(name string) client.ObjectKey {
	return client.ObjectKey{Namespace: n.name, Name: name}
}

func (n *namespace) kubectl(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, "kubectl", append([]string{"--namespace", n.name}, args...)...)
}

// pod returns a pod, which is empty if it does not exist.
func (n *namespace) pod(t *testing.T, name string) *corev1.Pod {
	pod := new(corev1.Pod)
	must(t, client.IgnoreNotFound(n.Get(t.Context(), n.key(name), pod)))
	return pod
}

func (n *namespace) pods(t *testing.T, labels client.MatchingLabels) []corev1.Pod {
	var pods corev1.PodList
	must(t, n.List(t.Context(), &pods, client.InNamespace(n.name), labels))
	return pods.Items
}

// kill sends SIGKILL to the processes of a pod.
func kill(t *testing.T, pod *corev1.Pod) {
	container := strings.TrimPrefix(pod.Status.ContainerStatuses[0].ContainerID, "containerd://")
	run(t, "ctr", "-n", "k8s.io", "tasks", "kill", "--signal", "SIGKILL", container)
}

// guideObjects returns the file of the guide, for a server and with requests that fit a small node.
func (n *namespace) guideObjects(t *testing.T, flavor, series string) (client.Object, manifest.Cluster) {
	guide, err := os.ReadFile("../../docs/guides/kubernetes.md")
	must(t, err)
	file := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(guide)[1]
	if lines := bytes.Count(file, []byte("\n")); lines > 25 {
		t.Errorf("the guide's file has %d lines", lines)
	}
	first, second, _ := bytes.Cut(file, []byte("---\n"))
	claim, resource := new(corev1.PersistentVolumeClaim), new(v1alpha1.PelorusCluster)
	must(t, yaml.UnmarshalStrict(first, claim))
	must(t, yaml.UnmarshalStrict(second, resource))
	must(t, yaml.UnmarshalStrict(fmt.Appendf(nil, `
image: %s
flavor: %s
serverVersion: %q
cells: [{name: zone1, zone: zone-a}]
pods:
  topo: {resources: {requests: {cpu: 180m}}}
  gateway: {resources: {requests: {cpu: 70m}}}
  tablet:
    resources: {requests: {cpu: 115m, memory: 256Mi}}
    env: {PELORUS_TABLET_LEASE: 15s} # a pod can wait for seconds when all share two cores
`, image(t, flavor, series), flavor, series), &resource.Spec))
	claim.Namespace = n.name
	resource.Namespace = n.name
	return claim, manifest.Cluster{PelorusCluster: resource, Domain: "cluster.local"}
}

// image imports a server's image, which scripts/kube-test.sh has built, and returns its name.
func image(t *testing.T, flavor, series string) string {
	server := flavor + "-" + series
	name := "docker.io/library/pelorus:" + version.Version + "-" + server
	if !strings.Contains(run(t, "ctr", "-n", "k8s.io", "images", "list", "-q"), name) {
		run(t, "ctr", "-n", "k8s.io", "images", "import", imageArchive(server))
	}
	return name
}

func imageArchive(server string) string {
	return filepath.Join("../../bin/images", "pelorus-"+server+".tar")
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout) // it also runs in cleanups
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

// await polls until obstacle returns nil, and logs each new obstacle.
func await(t *testing.T, obstacle func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	last := ""
	err := retry.Poll(ctx, time.Second, func() (bool, error) {
		err := obstacle()
		if err != nil && err.Error() != last {
			last = err.Error()
			t.Log(time.Now().Format(time.TimeOnly), last)
		}
		return err == nil, nil
	})
	if err != nil {
		t.Fatalf("timed out: %s", last)
	}
}

// unless returns an error if a condition does not hold.
func unless(holds bool, format string, args ...any) error {
	if holds {
		return nil
	}
	return fmt.Errorf(format, args...)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
