package unblock_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/health"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	"github.com/pelorusdb/pelorus/internal/agent/unblock"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// pair is a primary and its replica, whose status feeds an Unblocker as in an agent.
type pair struct {
	replica         *servers.Server
	source, db      *dba.DB
	rp              *repl.Repl
	unblocker       *unblock.Unblocker
	status          atomic.Pointer[tabletv1.FullStatus]
	backingUp       atomic.Bool
	mariaDB, hidden bool
}

// startPair starts the servers. With hidden, the replica cannot show who holds a lock.
func startPair(t *testing.T, name string, hidden bool) *pair {
	p := &pair{mariaDB: name == servers.MariaDB, hidden: hidden}
	options := servers.Options{ServerID: 2}
	if hidden && p.mariaDB {
		options.Extra = []string{"plugin-dir = " + t.TempDir()}
	} else if hidden {
		options.Extra = []string{"performance-schema = OFF"}
	}
	primary := servers.Start(t, name)
	p.replica = servers.StartWith(t, name, options)
	open := func(s *servers.Server) *dba.DB {
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: "root"})
		t.Cleanup(db.Close)
		return db
	}
	p.source = open(primary)
	p.db = open(p.replica)
	fl, log := p.replica.Binary().Flavor, slog.New(slog.NewTextHandler(t.Output(), nil))
	root := credentials.Login{User: "root"}
	creds := credentials.Credentials{DBA: root, Repl: root, App: credentials.Login{User: "app"}}
	p.rp = repl.New(p.db, fl, creds, log)
	p.unblocker = unblock.New(unblock.Config{
		DB: p.db, Server: func() (unblock.Server, error) { return p.rp, nil }, MaxWait: 300 * time.Millisecond,
		Admin: "root", App: "app", BackingUp: p.backingUp.Load, Log: log, Metrics: prometheus.NewRegistry(),
	})
	p.rp.WithUnblocker(p.unblocker)
	must(t, p.source.Exec(t.Context(), "CREATE USER reader", "GRANT ALL ON *.* TO reader", "CREATE DATABASE other",
		"CREATE TABLE other.t (id INT PRIMARY KEY)", "INSERT INTO other.t VALUES (1)"))
	from := flavor.Source{Host: "127.0.0.1", Port: primary.Port, User: "root"}
	must(t, p.db.Exec(t.Context(), fl.ReadOnly()[0], fl.ChangeSource(from), fl.StartReplication()))

	reader := health.NewReader(p.db, "", "app")
	reader.SetFlavor(fl)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { p.unblocker.Run(t.Context()) })
	wg.Go(func() {
		for retry.Sleep(t.Context(), 100*time.Millisecond) == nil {
			s := &tabletv1.FullStatus{}
			reader.Read(t.Context(), s)
			p.unblocker.Observe(s)
			p.status.Store(s)
		}
	})
	return p
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// session opens a connection to the replica and runs statements on it.
func (p *pair) session(t *testing.T, user string, statements ...string) *client.Conn {
	t.Helper()
	c, err := client.Dial(t.Context(), client.Config{Network: "unix", Addr: p.replica.Socket, User: user})
	must(t, err)
	t.Cleanup(func() { c.Close() })
	for _, sql := range statements {
		_, err := c.Exec(t.Context(), sql)
		must(t, err)
	}
	return c
}

// replicate runs statements on the primary and waits until the replica has applied them.
func (p *pair) replicate(t *testing.T, statements ...string) {
	t.Helper()
	must(t, p.source.Exec(t.Context(), statements...))
	state, err := repl.ReadState(t.Context(), p.source, p.rp.Flavor())
	must(t, err)
	reached, _, err := p.rp.WaitPosition(t.Context(), *state.Executed, 30*time.Second)
	if err != nil || !reached {
		t.Fatalf("the replica did not apply %q: %v; %v", statements, err, p.status.Load().GetReplication())
	}
}

func (p *pair) await(t *testing.T, what string, ok func(*tabletv1.ReplicationStatus) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	if retry.Poll(ctx, 20*time.Millisecond, func() (bool, error) {
		return ok(p.status.Load().GetReplication()), nil
	}) != nil {
		t.Fatalf("timed out waiting for %s: %v", what, p.status.Load().GetReplication())
	}
}

func (p *pair) resetSchema(t *testing.T) {
	t.Helper()
	p.replicate(t, "DROP DATABASE IF EXISTS shop", "CREATE DATABASE shop",
		"CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)", "INSERT INTO shop.t VALUES (1, 0)",
		"CREATE VIEW shop.v AS SELECT id FROM shop.t", "CREATE FUNCTION shop.f() RETURNS INT NO SQL RETURN 1")
}

// TestBlockersAreEnded holds each kind of lock against each kind of replicated statement.
func TestBlockersAreEnded(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, name := range servers.Flavors() {
		for _, hidden := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/hidden=%t", name, hidden), func(t *testing.T) {
				p := startPair(t, name, hidden)
				for _, c := range p.cases() {
					t.Run(c.name, func(t *testing.T) { p.check(t, c) })
				}
				t.Run("stream of readers", p.checkStream)
				if !hidden && p.mariaDB {
					t.Run("backup", p.checkBackup)
					t.Run("plugin is loaded on demand", func(t *testing.T) {
						must(t, p.db.Exec(t.Context(), "UNINSTALL PLUGIN metadata_lock_info"))
						p.check(t, p.cases()[0])
					})
				}
				t.Run("fence", p.checkFence)
			})
		}
	}
}

type lockCase struct {
	name string
	// hold runs on the replica, and running then starts there. applied runs on the primary.
	hold             []string
	running, applied string
	// lock is a part of the lock's name on a server that shows it.
	lock string
}

func (p *pair) cases() []lockCase {
	const alter, update = "ALTER TABLE shop.t ADD x INT", "UPDATE shop.t SET n = n + 1"
	read := []string{"BEGIN", "SELECT * FROM shop.t"}
	backupLock := []string{"LOCK INSTANCE FOR BACKUP"}
	if p.mariaDB {
		backupLock = []string{"BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"}
	}
	return []lockCase{
		{name: "idle transaction", hold: read, applied: alter, lock: "shop.t"},
		{name: "running query", running: "SELECT SLEEP(60), 'secret' FROM shop.t", applied: alter, lock: "shop.t"},
		{name: "rename", hold: read, applied: "RENAME TABLE shop.t TO shop.u", lock: "shop.t"},
		{
			name: "trigger", hold: read, lock: "shop.t",
			applied: "CREATE TRIGGER shop.g BEFORE INSERT ON shop.t FOR EACH ROW SET NEW.n = 1",
		},
		{name: "truncate", hold: read, applied: "TRUNCATE shop.t", lock: "shop.t"},
		{name: "drop database", hold: read, applied: "DROP DATABASE shop", lock: "shop.t"},
		{name: "view", hold: []string{"BEGIN", "SELECT * FROM shop.v"}, applied: "DROP VIEW shop.v", lock: "shop.v"},
		{name: "function", hold: []string{"BEGIN", "SELECT shop.f()"}, applied: "DROP FUNCTION shop.f", lock: "shop.f"},
		{name: "handler", hold: []string{"HANDLER shop.t OPEN"}, applied: "DROP TABLE shop.t", lock: "shop.t"},
		{name: "lock tables", hold: []string{"LOCK TABLES shop.t READ"}, applied: update, lock: "shop.t"},
		{
			name: "row lock", applied: update, lock: "row lock in shop.t",
			hold: []string{"SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", "BEGIN", "SELECT * FROM shop.t"},
		},
		{name: "global read lock", hold: []string{"FLUSH TABLES WITH READ LOCK"}, applied: update, lock: "global"},
		{name: "backup lock", hold: backupLock, applied: alter, lock: "backup lock"},
	}
}

func (p *pair) check(t *testing.T, c lockCase) {
	p.resetSchema(t)
	// Its table has the same name in another database, and it holds row locks too.
	innocent := p.session(t, "reader", "BEGIN", "SELECT * FROM other.t LOCK IN SHARE MODE")
	holder := p.session(t, "reader", c.hold...)
	name := fmt.Sprintf("connection %d (reader@", holder.ConnectionID())
	var wg sync.WaitGroup
	defer wg.Wait()
	if c.running != "" {
		wg.Go(func() { _, _ = holder.Exec(t.Context(), c.running) })
		p.await(t, "the query to start", func(*tabletv1.ReplicationStatus) bool {
			r, err := p.db.Query(t.Context(), "SELECT 1 FROM information_schema.processlist WHERE state = 'User sleep'")
			return err == nil && len(r.Rows) > 0
		})
	}
	p.replicate(t, c.applied)
	p.await(t, "the session to be named", func(r *tabletv1.ReplicationStatus) bool {
		return strings.Contains(r.GetLastEnded(), name)
	})
	ended := p.status.Load().GetReplication().GetLastEnded()
	if strings.Contains(ended, "secret") || !p.hidden && !strings.Contains(ended, c.lock) {
		t.Errorf("last_ended is %q, want the lock %q and no statement", ended, c.lock)
	}
	if err := innocent.Ping(t.Context()); err != nil && !p.hidden {
		t.Errorf("a reader of another table was ended: %v; %s", err, ended)
	}
}

// checkStream lets readers reconnect and take the lock again as soon as they are ended.
func (p *pair) checkStream(t *testing.T) {
	p.resetSchema(t)
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	readers := dba.Open(dba.Config{Network: "unix", Addr: p.replica.Socket, User: "reader"})
	defer readers.Close()
	var locked atomic.Int32
	for range 4 {
		wg.Go(func() {
			for ctx.Err() == nil {
				_ = readers.Session(ctx, func(c *dba.Conn) error {
					err := c.Exec(ctx, "BEGIN", "SELECT * FROM shop.t LOCK IN SHARE MODE")
					for locked.Add(1); err == nil; err = c.Exec(ctx, "DO 1") {
						_ = retry.Sleep(ctx, 20*time.Millisecond)
					}
					return err
				})
			}
		})
	}
	p.await(t, "the readers", func(*tabletv1.ReplicationStatus) bool { return locked.Load() >= 4 })
	p.replicate(t, "UPDATE shop.t SET n = 1", "ALTER TABLE shop.t ADD x INT", "UPDATE shop.t SET n = 2",
		"ALTER TABLE shop.t DROP x")
}

// checkBackup lets the agent's own backup block the applier until a reparent needs the server.
func (p *pair) checkBackup(t *testing.T) {
	p.resetSchema(t)
	p.backingUp.Store(true)
	defer p.backingUp.Store(false)
	backup := p.session(t, "root", "BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT")
	must(t, p.source.Exec(t.Context(), "UPDATE shop.t SET n = 1"))
	// The report comes after three times MaxWait.
	p.await(t, "the backup to be named", func(r *tabletv1.ReplicationStatus) bool {
		return strings.Contains(r.GetBlockedBy(), "may finish")
	})
	must(t, backup.Ping(t.Context()))
	defer p.unblocker.Hurry()()
	p.replicate(t)
}

// checkFence sets read_only while an operator's session holds a table for writing.
func (p *pair) checkFence(t *testing.T) {
	p.resetSchema(t)
	must(t, p.db.Exec(t.Context(), p.rp.Flavor().Unfence()...))
	p.session(t, "reader", "LOCK TABLES shop.t WRITE")
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	must(t, p.rp.Fence(ctx))
}
