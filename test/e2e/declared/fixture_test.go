package declared

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/deploy/devcluster"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
)

const applyTimeout = 15 * time.Minute

// file returns a spec with keys for the keyspace shop, and further lines.
func file(keyspace string, lines ...string) string {
	return "retire_after: 0s\nkeyspaces:\n  - {name: shop, " + keyspace + "}\n" + strings.Join(lines, "\n") + "\n"
}

// fixture is a cluster with the sharded table shop.item.
type fixture struct {
	*cluster.Cluster
	t  *testing.T
	db *sql.DB
	// written counts the acknowledged rows. Their IDs are 1 to written.
	written int
}

func start(t *testing.T, o cluster.Options) *fixture {
	f := &fixture{Cluster: cluster.Start(t, o), t: t}
	f.db = f.DB("shop")
	f.exec("CREATE TABLE item (id INT PRIMARY KEY) SHARD BY (id)")
	return f
}

func (f *fixture) exec(statements ...string) {
	f.t.Helper()
	for _, statement := range statements {
		if _, err := f.db.Exec(statement); err != nil {
			f.t.Fatalf("%s: %v", statement, err)
		}
	}
}

// wantRejection checks that a spec is rejected with a message that has all parts.
func (f *fixture) wantRejection(document string, parts ...string) {
	f.t.Helper()
	_, err := f.Try("apply", "--file", f.write(document))
	f.wantText(fmt.Sprint(err), parts...)
}

func (f *fixture) write(document string) string {
	path := filepath.Join(f.t.TempDir(), "cluster.yaml")
	if err := os.WriteFile(path, []byte(document), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return path
}

// apply stores a spec and waits for it.
func (f *fixture) apply(document string, flags ...string) string {
	f.t.Helper()
	began := time.Now()
	out := f.PelorusWithin(applyTimeout, append([]string{"apply", "--wait", "--file", f.write(document)}, flags...)...)
	f.t.Logf("after %v: %s", time.Since(began).Round(time.Second), out)
	return out
}

// underLoad runs change while a client inserts rows and others read from the given databases, such
// as shop@replica. No statement may fail, and no row may be lost.
func (f *fixture) underLoad(change func(), readFrom ...string) {
	f.t.Helper()
	ctx, cancel := context.WithCancel(f.t.Context())
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	repeat := func(what string, statement func() error) {
		clients.Go(func() {
			for retry.Sleep(ctx, 20*time.Millisecond) == nil {
				if err := statement(); err != nil {
					f.t.Errorf("%s at %s: %v", what, time.Now().Format(time.TimeOnly), err)
					return
				}
			}
		})
	}
	before := f.written
	repeat("insert", func() error {
		f.written++
		_, err := f.db.Exec("INSERT INTO item VALUES (?)", f.written)
		return err
	})
	for _, database := range append(readFrom, "shop") {
		db := f.DB(database)
		repeat("read from "+database, func() error { return db.QueryRow("SELECT MAX(id) FROM item").Scan(new(any)) })
	}
	change()
	cancel()
	clients.Wait()
	if got := f.countRows("shop"); got != f.written || got == before {
		f.t.Fatalf("%d rows are stored; %d were written, %d of them earlier", got, f.written, before)
	}
}

func (f *fixture) countRows(database string) (n int) {
	f.t.Helper()
	f.WaitFor("the rows of "+database, func() error {
		return f.db.QueryRow("SELECT COUNT(*) FROM " + database + ".item").Scan(&n)
	})
	return n
}

func (f *fixture) read(into proto.Message, args ...string) {
	f.t.Helper()
	if err := protojson.Unmarshal([]byte(f.Pelorus(append(args, "--json")...)), into); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) servers() []devcluster.Process {
	return slices.DeleteFunc(f.Processes(), func(p devcluster.Process) bool { return p.Role != devcluster.RoleMysqld })
}

// wantTablets waits until exactly these tablets have a record, and files.
func (f *fixture) wantTablets(aliases ...string) {
	f.t.Helper()
	f.WaitFor(fmt.Sprint("tablets ", aliases), func() error {
		res := new(controlv1.ListTabletsResponse)
		f.read(res, "tablet", "list")
		var records, directories []string
		for _, t := range res.GetTablets() {
			records = append(records, t.GetTablet().GetAlias())
		}
		slices.Sort(records)
		entries, err := os.ReadDir(filepath.Join(f.Dir, "tablets"))
		for _, e := range entries {
			directories = append(directories, e.Name())
		}
		if !slices.Equal(records, aliases) || !slices.Equal(directories, aliases) {
			return fmt.Errorf("records %v, directories %v", records, directories)
		}
		return err
	})
}

// wantNoRecovery fails if the orchestrator has started any workflow.
func (f *fixture) wantNoRecovery() {
	f.t.Helper()
	res := new(controlv1.ListWorkflowsResponse)
	f.read(res, "workflow", "list", "--all")
	for _, w := range res.GetWorkflows() {
		if strings.HasPrefix(w.GetCreatedBy(), "orchestrator") && w.GetState() != workflowv1.State_STATE_DECLINED {
			f.t.Errorf("%s has started %s: %s", w.GetCreatedBy(), w.GetId(), w.GetTitle())
		}
	}
}

func (f *fixture) wantText(text string, parts ...string) {
	f.t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			f.t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}
