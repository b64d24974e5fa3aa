package txresolver

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// The parts in this test name a connection that stays open, as if a restarted server had given its
// ID to another session.
func TestCollectParts(t *testing.T) {
	testenv.Require(t, testenv.Full)
	t.Setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3") // for the servers
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		ctx := t.Context()
		c, err := client.Dial(ctx, client.Config{Addr: srv.Addr, User: "root"})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		r := New(Config{Network: "tcp", Addr: srv.Addr})
		defer r.Close()
		local := func(sql string) ([][]string, error) { return query(ctx, c, sql) }
		exec := func(statements ...string) {
			t.Helper()
			if err := c.ExecAll(ctx, statements...); err != nil {
				t.Fatal(err)
			}
		}
		expectKept := func(when, want string) {
			t.Helper()
			if err := r.collectParts(ctx, local); err != nil {
				t.Fatal(err)
			}
			rows, err := local("SELECT IFNULL(GROUP_CONCAT(txn_id ORDER BY 1), '') FROM _pelorus.redo WHERE seq > 0")
			if err != nil || rows[0][0] != want {
				t.Fatalf("%s, the parts are %q, want %q: %v", when, rows, want, err)
			}
		}
		exec(bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)...)
		exec("SET time_zone = 'SYSTEM'", "SET timestamp = UNIX_TIMESTAMP('2026-03-29 01:59:59')")
		saved := &redo.Record{TxnID: "saved", ConnID: uint64(c.ConnectionID()), Manifest: &redo.Manifest{}}
		saving := &redo.Record{TxnID: "saving", ConnID: saved.ConnID}
		exec(string(redo.InsertPart(saved, 1, nil)), string(redo.InsertPart(saving, 1, nil)))
		exec(string(redo.AppendRecord(nil, redo.RecordValues(saved))))

		j := &job{r: r, header: header{txnID: saved.TxnID}, login: credentials.Login{User: "root"}}
		if _, err := j.read(ctx); err != nil {
			t.Fatal(err)
		}
		expectKept("during the replay", "saved,saving")
		exec(redo.DeleteRecord(saved.TxnID))
		expectKept("after the replay", "saving")
		exec(redo.InsertDecision("aborted", redo.Abort, nil))
		exec("SET timestamp = @@timestamp + 2")
		if old, err := local(redo.SelectOldDecisions(60, 3600, 1)); err != nil || len(old) != 0 {
			t.Errorf("after two seconds, the old decisions are %q: %v", old, err)
		}
		expectKept("when daylight saving time begins", "saving")
		exec("SET timestamp = @@timestamp + 3600")
		expectKept("after an hour", "")
		if len(r.fullySaved) != 0 {
			t.Errorf("the resolver still remembers %v", r.fullySaved)
		}
	})
}
