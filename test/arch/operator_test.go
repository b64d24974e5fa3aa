package arch

import (
	"os/exec"
	"strings"
	"testing"
)

// TestDemoCompilesNoKubernetes keeps Kubernetes' API types and clients, which take minutes to
// compile, in the operator's module.
func TestDemoCompilesNoKubernetes(t *testing.T) {
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "./cmd/pelorus", "./examples/shop")
	list.Dir = load(t).root
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	for pkg := range strings.FieldsSeq(string(out)) {
		// The embedded etcd imports a YAML parser and an LRU cache from these general libraries.
		isForEtcd := under(pkg, "sigs.k8s.io/yaml", "k8s.io/utils")
		if under(pkg, "k8s.io", "sigs.k8s.io") && !isForEtcd {
			t.Errorf("make demo compiles %s", pkg)
		}
	}
}
