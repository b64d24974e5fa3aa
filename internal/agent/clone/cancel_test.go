package clone

import (
	"context"
	"log/slog"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestCancelMySQLClone verifies that a running clone stops and leaves no files when the agent
// restarts or the clone is abandoned. KILL can hang the recipient, so it must be used there only if
// the donor is down.
func TestCancelMySQLClone(t *testing.T) {
	testenv.Require(t, testenv.Full)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	start := func(id uint32) (*servers.Server, *dba.DB) {
		s := servers.StartWith(t, servers.MySQL, servers.Options{
			ServerID: id, Extra: []string{"plugin-load-add = mysql_clone.so"},
		})
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		t.Cleanup(db.Close)
		return s, db
	}
	recipient, db := start(1)
	donor, _ := start(2)
	cfg := Config{
		Dir: t.TempDir(), Server: recipient.Server, DB: db, Login: credentials.Login{User: "root"},
		Log: slog.New(slog.DiscardHandler),
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ask := func(query string) *dba.Result {
		t.Helper()
		res, err := db.Query(ctx, query)
		must(err)
		return res
	}
	// begin starts a clone limited to rate MiB/s and returns when the first files arrive.
	begin := func(rate string) *Cloner {
		t.Helper()
		must(db.Exec(ctx, "SET GLOBAL clone_max_data_bandwidth = "+rate))
		c, err := Open(cfg)
		must(err)
		t.Cleanup(c.Close)
		must(c.Begin(ctx, "x", Source{Alias: "zone1-102", Host: "127.0.0.1", Port: uint32(donor.Port)}))
		tick := time.NewTicker(cancelPollInterval)
		defer tick.Stop()
		for files := []string(nil); len(files) == 0; files, _ = filepath.Glob(
			c.siblingPath(cloneDirPrefix + "*/ibdata1")) {
			if c.currentPhase() == failed || ctx.Err() != nil {
				t.Fatalf("no files received: %v", c.Status())
			}
			<-tick.C
		}
		return c
	}
	ended := func(c *Cloner, how string, killed bool) {
		t.Helper()
		left, _ := filepath.Glob(c.siblingPath(cloneDirPrefix + "*"))
		running, kills := ask(receivingThreads), ask("SHOW GLOBAL STATUS LIKE 'Com_kill'").Text(0, 1)
		if len(left) > 0 || len(running.Rows) > 0 || (kills != "0") != killed || c.currentPhase() != failed {
			t.Fatalf("%s: it is %s, %v is left, %d statements run, %s were killed on the recipient",
				how, c.currentPhase(), left, len(running.Rows), kills)
		}
	}

	c := begin("1")
	nextCfg := cfg
	nextCfg.Dir = t.TempDir() // the first Cloner is still alive and writes its record when its statement fails
	must((&Cloner{cfg: nextCfg}).writeRecord(c.current()))
	next, err := Open(nextCfg)
	must(err)
	next.Close()
	ended(next, "another agent", false)
	<-c.stopped

	c = begin("1")
	must(c.Abandon("x"))
	ended(c, "abandoned", false)

	c = begin("0")
	<-c.stopped
	if c.currentPhase() != ready {
		t.Fatalf("the next copy: %v", c.Status())
	}
	must(c.Abandon("x"))

	c = begin("1")
	process, err := donor.Find()
	must(err)
	must(syscall.Kill(process.Pid, syscall.SIGSTOP))
	defer func() { must(donor.Kill()) }()
	must(c.Abandon("x"))
	ended(c, "with a hung donor", true)
}
