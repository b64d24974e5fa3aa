package orchestrator

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/testenv"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"

	"github.com/go-sql-driver/mysql"
)

// errantTransaction writes a row on a replica that was never primary. The row must be saved to a
// file and the replica recloned, although its server is killed during the clone.
func errantTransaction(fx *fixture) {
	if fx.Flavor == servers.MySQL && !testenv.AtLeast(testenv.Long) {
		fx.t.Skip("cloning a MySQL server is slow; set PELORUS_TIER=long to run")
	}
	fx.waitHealthy()
	if _, err := fx.db.ExecContext(fx.t.Context(), "CREATE TABLE stray (id INT PRIMARY KEY)"); err != nil {
		fx.t.Fatal(err)
	}
	alias := fx.replica()
	before := fx.recoveryIDs()
	db := fx.admin(alias)
	fx.WaitFor("the table on "+alias, func() error {
		_, err := db.ExecContext(fx.t.Context(), "SELECT 1 FROM shop.stray")
		return err
	})
	statements := []string{"INSERT INTO shop.stray VALUES (1)"}
	if fx.Flavor == servers.MySQL {
		statements = []string{"SET GLOBAL super_read_only=OFF", statements[0], "SET GLOBAL super_read_only=ON"}
	}
	for _, sql := range statements {
		if _, err := db.ExecContext(fx.t.Context(), sql); err != nil {
			fx.t.Fatal(err)
		}
	}
	id := fx.waitRejoinStarted(before)
	copying := func(r *workflowv1.Workflow) bool { return !stepStartTime(r, "copy").IsZero() }
	ctx, cancel := context.WithTimeout(fx.t.Context(), 2*time.Minute)
	defer cancel()
	if _, err := fx.journal.Follow(ctx, id, copying); err != nil {
		fx.t.Fatal(err)
	}
	killed := time.Now()
	fx.Kill("mysqld-" + alias)
	r, err := fx.journal.Follow(ctx, id, func(*workflowv1.Workflow) bool { return false })
	if err != nil || r.GetState() != workflowv1.State_STATE_DONE {
		fx.t.Fatalf("%s: %v", formatWorkflows([]*workflowv1.Workflow{r}), err)
	}
	if installed := stepStartTime(r, "install the copy"); !installed.After(killed) {
		fx.t.Errorf("the copy was ready %s before the server was killed", killed.Sub(installed))
	}
	fx.waitHealthy()
	if list := fx.Pelorus("tablet", "errant", alias); !strings.Contains(list, "shop.stray +1 ~0 -0") {
		fx.t.Errorf("the row was not saved: %s", list)
	}
	var rows int
	if err := fx.admin(alias).QueryRowContext(fx.t.Context(), "SELECT COUNT(*) FROM shop.stray").Scan(
		&rows); err != nil || rows != 0 {
		fx.t.Errorf("%d errant rows remain, %v", rows, err)
	}
}

// waitRejoinStarted waits until a rejoin workflow starts and returns its ID.
func (fx *fixture) waitRejoinStarted(before []string) (id string) {
	fx.t.Helper()
	fx.WaitFor("the replica's rejoin to start", func() error {
		list, err := fx.recoveries(before)
		for _, r := range list {
			if id = r.GetId(); r.GetKind() == "rejoin" && r.GetState() != workflowv1.State_STATE_DECLINED {
				return err
			}
		}
		return errors.Join(err, fmt.Errorf("the journal has %s", formatWorkflows(list)))
	})
	return id
}

// stepStartTime returns when the named step started, or the zero time.
func stepStartTime(r *workflowv1.Workflow, name string) time.Time {
	for _, s := range r.GetOperation().GetSteps() {
		if s.GetName() == name && s.BeganAt != nil {
			return s.GetBeganAt().AsTime()
		}
	}
	return time.Time{}
}

// replica returns the alias of a tablet that is not the primary.
func (fx *fixture) replica() string {
	fx.t.Helper()
	primary := fx.primary()
	for _, p := range fx.Processes() {
		if alias, ok := strings.CutPrefix(p.Name, "tablet-"); ok && alias != primary {
			return alias
		}
	}
	fx.t.Fatal("the cluster has no replica")
	return ""
}

// admin connects directly to a tablet's server with the DBA account.
func (fx *fixture) admin(alias string) *sql.DB {
	fx.t.Helper()
	creds, err := credentials.Load(filepath.Join(fx.Dir, "credentials.yaml"))
	if err != nil {
		fx.t.Fatal(err)
	}
	rec, _, err := fx.topo.TabletByAlias(fx.t.Context(), alias)
	if err != nil {
		fx.t.Fatal(err)
	}
	c := mysql.NewConfig()
	c.User, c.Passwd, c.Net, c.Addr = creds.DBA.User, creds.DBA.Password, "tcp", fmt.Sprintf("%s:%d",
		rec.GetHost(), rec.GetMysqlPort())
	db, err := sql.Open("mysql", c.FormatDSN())
	if err != nil {
		fx.t.Fatal(err)
	}
	fx.t.Cleanup(func() { db.Close() })
	return db
}
