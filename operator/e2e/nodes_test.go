package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

// node is a further node of scripts/kube-node.sh. The first node cannot fail, because it runs the
// API server and the test.
type node struct {
	number int
	zone   string
	// stop kills all processes of the node, and discards its disk but not its volumes.
	stop func()
}

func (n *node) name() string { return fmt.Sprint("node", n.number) }

// start returns before the node is ready.
func (n *node) start(t *testing.T) {
	cmd := exec.Command("../../scripts/kube-node.sh", "join", fmt.Sprint(n.number), n.zone, imageArchive("mysql-8.4"))
	cmd.Stderr = os.Stderr
	must(t, cmd.Start())
	n.stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // it may have failed already
		_ = cmd.Wait()                          // which reports that signal
	})
}

// TestThreeNodes runs the guide's file in three zones of one node each, with the default rules for
// placement. It drains the primary's node, and then loses the next primary's.
func TestThreeNodes(t *testing.T) {
	s := &shop{namespace: newNamespace(t, "three-nodes")}
	nodes := []*node{{number: 2, zone: "zone-b"}, {number: 3, zone: "zone-c"}}
	for _, n := range nodes {
		n.start(t)
		// This precedes the removal of the pods, which would wait for a node that is cut off.
		t.Cleanup(func() {
			n.stop()
			run(t, "kubectl", "delete", "--ignore-not-found", "node", n.name())
		})
	}
	claim, cluster := s.guideObjects(t, "mysql", "8.4")
	s.cluster = cluster
	for _, n := range nodes {
		run(t, "kubectl", "wait", "--for", "create", "--timeout", "10m", "node/"+n.name())
		cluster.Spec.Cells = append(cluster.Spec.Cells, v1alpha1.Cell{Name: fmt.Sprint("zone", n.number), Zone: n.zone})
	}
	s.create(t, claim)
	s.awaitReason(t, "Converged")
	for _, role := range []certs.Role{certs.Topo, certs.Tablet} {
		var used []string
		for _, pod := range s.pods(t, cluster.Selector(role)) {
			used = append(used, pod.Spec.NodeName)
		}
		slices.Sort(used)
		must(t, unless(strings.Join(used, " ") == "node1 node2 node3", "the %s pods are on %v", role, used))
	}
	s.startLoad(t)

	s.stage(t, "drain", closedConnection, func(t *testing.T) { s.drainNode(t, nodes[0]) })
	s.stage(t, "lose", anyError, func(t *testing.T) { s.loseNode(t, nodes[1]) })
}

// movePrimaryTo returns the pod of the new primary.
func (s *shop) movePrimaryTo(t *testing.T, n *node) *corev1.Pod {
	pods := s.pods(t, s.cluster.Selector(certs.Tablet))
	pod := &pods[slices.IndexFunc(pods, func(pod corev1.Pod) bool { return pod.Spec.NodeName == n.name() })]
	if s.primary(t).Name != pod.Name {
		s.pelorus(t, new(any), "reparent planned commerce/- --new-primary "+pod.Labels[manifest.TabletLabel])
	}
	return pod
}

func (s *shop) drainNode(t *testing.T, n *node) {
	primary := s.movePrimaryTo(t, n)
	s.kubectl(t, "drain", n.name(), "--delete-emptydir-data")
	must(t, s.load.WaitProgress(100, waitTimeout))
	must(t, unless(s.primary(t).Name != primary.Name, "the primary has kept its role"))
	s.kubectl(t, "uncordon", n.name())
	s.awaitSuccessor(t, primary)
}

// loseNode first cuts the node off, so that its primary still runs during the failover.
func (s *shop) loseNode(t *testing.T, n *node) {
	primary := s.movePrimaryTo(t, n)
	must(t, s.load.WaitProgress(100, waitTimeout))
	run(t, "ip", "link", "set", n.name(), "down")
	// Until Kubernetes gives the node up, its Services send a part of the connections there.
	s.kubectl(t, "wait", "--for", "condition=Ready=Unknown", "--timeout", "10m", "node/"+n.name())
	must(t, s.load.WaitProgress(100, waitTimeout))
	must(t, unless(s.primary(t).Name != primary.Name, "the primary has kept its role"))
	failovers := s.failovers(t)
	done := slices.DeleteFunc(slices.Clone(failovers), func(state string) bool { return state != "STATE_DONE" })
	must(t, unless(len(done) == 1, "there was not exactly one failover: %v", failovers))
	s.checkRows(t, s.db)

	n.stop()
	s.kubectl(t, "delete", "node", n.name())
	await(t, func() error {
		return unless(s.pod(t, primary.Name).UID != primary.UID, "the pod of the lost node still exists")
	})
	must(t, s.load.WaitProgress(100, waitTimeout))
	n.start(t)
	s.awaitSuccessor(t, primary)
}
