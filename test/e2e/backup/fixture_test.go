// Package backup tests backups and restores on real clusters. docs/design/backups.md lists the
// pitfalls that the tests cover.
package backup

import (
	"database/sql"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/internal/ops/backups"
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// longCommand bounds a command that waits for a workflow.
const longCommand = 10 * time.Minute

func eachFlavor(t *testing.T, f func(t *testing.T, flavor string)) {
	for _, flavor := range servers.FlavorsOr(servers.MySQL) {
		t.Run(flavor, func(t *testing.T) { f(t, flavor) })
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type fixture struct {
	*cluster.Cluster
	t *testing.T
}

func on(t *testing.T, c *cluster.Cluster) fixture { return fixture{c.For(t), t} }

// run runs a command that must succeed.
func (f fixture) run(command string, more ...string) string {
	f.t.Helper()
	return f.PelorusWithin(longCommand, append(strings.Fields(command), more...)...)
}

// fails runs a command that must fail with all of the given texts.
func (f fixture) fails(command string, want ...string) {
	f.t.Helper()
	out, err := f.Try(strings.Fields(command)...)
	for _, text := range want {
		if err == nil || !strings.Contains(err.Error(), text) {
			f.t.Fatalf("%s: want an error with %q, got %v\n%s", command, text, err, out)
		}
	}
}

// awaitOutput waits until the output of a command, which may fail, has a text.
func (f fixture) awaitOutput(command, want string) {
	f.t.Helper()
	f.WaitFor(command+" to print "+want, func() error {
		if out, err := f.Try(strings.Fields(command)...); !strings.Contains(out, want) {
			return fmt.Errorf("%s%v", out, err)
		}
		return nil
	})
}

func (f fixture) exec(db *sql.DB, statements ...string) {
	f.t.Helper()
	for _, s := range statements {
		if _, err := db.ExecContext(f.t.Context(), s); err != nil {
			f.t.Fatalf("%s: %v", s, err)
		}
	}
}

// expect checks the value of a query. Gateways learn of a restored keyspace shortly after it
// serves.
func (f fixture) expect(keyspace, query, want string) {
	f.t.Helper()
	db, got := f.DB(keyspace), sql.NullString{}
	defer db.Close()
	f.WaitFor(query, func() error { return db.QueryRowContext(f.t.Context(), query).Scan(&got) })
	if got.String != want {
		f.t.Errorf("%s in %s = %q, want %q", query, keyspace, got.String, want)
	}
}

func (f fixture) list(keyspace string) *controlv1.KeyspaceBackups {
	f.t.Helper()
	res := new(controlv1.ListBackupsResponse)
	must(f.t, protojson.Unmarshal([]byte(f.run("backup list --json "+keyspace)), res))
	return res.GetKeyspaces()[0]
}

// backUp creates a backup and returns it.
func (f fixture) backUp(keyspace string) *controlv1.Backup {
	f.t.Helper()
	f.run("backup create --wait " + keyspace)
	all := f.list(keyspace).GetBackups()
	return all[len(all)-1]
}

// awaitRestorable waits until the present can be restored, and returns it.
func (f fixture) awaitRestorable(keyspace string) time.Time {
	f.t.Helper()
	now := time.Now()
	f.WaitFor("the archive to reach the present", func() error {
		if r := f.list(keyspace).GetRestorable(); len(r) == 0 || !r[len(r)-1].GetTo().AsTime().After(now) {
			return fmt.Errorf("restorable: %v", r)
		}
		return nil
	})
	return now
}

// point returns the restore point of a finished restore, from the JSON of its workflow.
func (f fixture) point(text string) time.Time {
	f.t.Helper()
	res := new(controlv1.GetWorkflowResponse)
	must(f.t, protojson.Unmarshal([]byte(text), res))
	point, ok := workflow.Facts(res.GetWorkflow().GetFacts()).Time(backups.FactPoint)
	if !ok {
		f.t.Fatalf("the workflow reports no restore point: %s", text)
	}
	return point
}

// restore restores a keyspace under a new name, without replicas, and returns the restore point.
func (f fixture) restore(keyspace, into string, more ...string) time.Time {
	f.t.Helper()
	return f.point(f.run("backup restore --wait --json --replicas 0 "+keyspace+" --into "+into, more...))
}

// find returns the transactions that match a pattern.
func (f fixture) find(keyspace, pattern string) []*controlv1.FoundTransaction {
	f.t.Helper()
	res := new(controlv1.FindTransactionsResponse)
	must(f.t, protojson.Unmarshal([]byte(f.run("backup find --json "+keyspace, pattern)), res))
	return res.GetTransactions()
}

// started runs a command that starts a workflow, and returns the workflow's ID.
func (f fixture) started(command string) string {
	f.t.Helper()
	_, rest, _ := strings.Cut(f.run(command), " workflow ")
	id, _, _ := strings.Cut(rest, " ")
	return id
}

func (f fixture) primary(keyspace, shard string) string {
	f.t.Helper()
	res := new(controlv1.GetStatusResponse)
	must(f.t, protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(f.run("status --json")), res))
	for _, k := range res.GetKeyspaces() {
		for _, s := range k.GetShards() {
			if k.GetName() == keyspace && s.GetName() == shard {
				return s.GetShard().GetPrimary()
			}
		}
	}
	f.t.Fatalf("there is no shard %s/%s", keyspace, shard)
	return ""
}

// signal sends a signal to a process of the cluster.
func (f fixture) signal(name string, sig syscall.Signal) {
	f.t.Helper()
	pid, ok := f.Running()[name]
	if !ok {
		f.t.Fatalf("%s is not running", name)
	}
	must(f.t, syscall.Kill(pid, sig))
}

// destroy kills every process and deletes all data, including etcd's.
func (f fixture) destroy() {
	f.t.Helper()
	for _, role := range []string{devcluster.RoleTablet, ""} { // agents would restart their servers
		for name := range f.Running() {
			if strings.HasPrefix(name, role) {
				f.Kill(name)
			}
		}
	}
	for _, dir := range []string{"tablets", "topo"} {
		must(f.t, os.RemoveAll(filepath.Join(f.Dir, dir)))
	}
}

// restoreCluster starts a new cluster from backups and returns it with its restore point.
func restoreCluster(t *testing.T, flavor, url string, args ...string) (fixture, time.Time) {
	t.Helper()
	f := on(t, cluster.Start(t, cluster.Options{
		Flavor: flavor, Args: append([]string{"--restore-from", url, "--replicas", "0"}, args...),
	}))
	res := new(controlv1.ListWorkflowsResponse)
	must(t, protojson.Unmarshal([]byte(f.run("workflow list --all --json --kind restore")), res))
	return f, f.point(f.run("workflow show --json " + res.GetWorkflows()[0].GetId()))
}

// files returns the files below dir whose paths contain a text, in lexical order.
func files(t testing.TB, dir, text string) (out []string) {
	t.Helper()
	must(t, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() && e.Name()[0] != '.' && strings.Contains(path, text) {
			out = append(out, path)
		}
		return nil // files come and go
	}))
	return out
}

func rfc3339(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }
