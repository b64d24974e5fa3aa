package devcluster

import (
	"slices"
	"strings"
	"testing"
)

// TestArgsSuitOldestRelease checks that --bin can run each role from release 0.1.0, which rejects
// newer flags and sizes with units.
func TestArgsSuitOldestRelease(t *testing.T) {
	d := &directory{state: &state{
		Prefix: "/p", Spec: Config{ServerOptions: []string{"a=b"}},
		Processes: []*process{{Name: "topo", Role: RoleTopo}},
	}}
	for role, known := range map[string]string{
		RoleTopo:    "--data-dir --client-port --peer-port",
		RoleControl: "--etcd --etcd-prefix --listen --name",
		RoleGateway: "--etcd --etcd-prefix --listen --http --cell --credentials",
		RoleTablet: "--etcd --etcd-prefix --alias --keyspace --shard --type --dir --port --host --server-port " +
			"--server-binary --buffer-pool-bytes --credentials --server-option",
	} {
		for _, arg := range d.args(&process{Role: role}) {
			name, value, _ := strings.Cut(arg, "=")
			if !slices.Contains(strings.Fields(known), name) {
				t.Errorf("%s %s: list the flag here if 0.1.0 has it; otherwise use the environment", role, name)
			}
			if strings.HasSuffix(name, "-bytes") && strings.Trim(value, "0123456789") != "" {
				t.Errorf("%s %s: 0.1.0 accepts only plain numbers", role, arg)
			}
		}
	}
}
