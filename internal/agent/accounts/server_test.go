package accounts_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/accounts"
	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/test/harness/provision"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestThousandUsers creates, keeps and retires accounts on a read-only server.
func TestThousandUsers(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		db, fl := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"}), srv.Binary().Flavor
		defer db.Close()
		query := func(sql string) string {
			t.Helper()
			r, err := db.Query(t.Context(), sql)
			if err != nil {
				t.Fatal(err)
			}
			return r.Text(0, 0) + " " + r.Text(0, 1)
		}
		for _, sql := range bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1) {
			query(sql)
		}
		creds, databases := credentials.Generate(), map[string]string{"shop": "my_shop"}
		s, restarted := provision.New(t, srv, creds, databases), provision.New(t, srv, creds, databases)
		query(fl.ReadOnly()[0])
		binlog := query("SHOW BINARY LOGS")
		records := map[string]*topov1.User{}
		for i := range 1000 {
			name, rec := fmt.Sprint("user", i), &topov1.User{}
			grants := []grant.Set{grant.Administrator(), {{Database: "shop", Table: "fu`ture"}: grant.Select},
				{{Database: "shop", Table: "t"}: grant.TableLevel}, nil}[i%4]
			users.Encode(rec, []users.Account{{Name: grant.Name{User: name, Host: "%"}, Grants: grants}})
			records[name] = rec
		}
		sync := func(what string, s *provision.Server) (statements string) {
			began := time.Now()
			if err := s.Sync(t.Context(), records, nil); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			t.Logf("%s: %s", what, time.Since(began))
			for _, counter := range []string{"grant", "revoke", "alter_user", "update"} {
				statements += query("SHOW GLOBAL STATUS LIKE 'Com_" + counter + "'")
			}
			return statements
		}
		if before, after := sync("create", s), sync("verify after a restart", restarted); before != after {
			t.Errorf("an unchanged server was written to: %s, then %s", before, after)
		}
		delete(records, "user0")
		sync("drop one", s)
		// On MariaDB, an administrator also has the grant of Flavor.TableFunctionReader.
		const onDatabase = "SELECT COUNT(*), SUM(Insert_priv = 'Y') FROM mysql.db " +
			"WHERE User LIKE 'plr_u_%' AND Db <> '*any*'"
		if got := query(onDatabase); got != "749 249" {
			t.Errorf("grants on the database: %s", got)
		}
		if after := query("SHOW BINARY LOGS"); after != binlog {
			t.Errorf("the binlog grew from %s to %s", binlog, after)
		}
	})
}

// addRetiredAccounts adds n accounts like those of dropped users, and returns the name that sorts
// last. It writes to the grant table, because MySQL's CREATE USER takes minutes for thousands.
func addRetiredAccounts(t *testing.T, db *dba.DB, fl *flavor.Flavor, n int) (last string) {
	t.Helper()
	const prefix = flavor.UserAccountPrefix + "dropped"
	table := "mysql.user"
	if fl.IsMariaDB() {
		table = "mysql.global_priv"
	}
	err := db.Session(t.Context(), func(c *dba.Conn) error {
		return c.Exec(t.Context(), fl.NoBinlog(), "CREATE USER template", "SET @n = 0",
			fmt.Sprintf("CREATE TEMPORARY TABLE mysql.copies AS SELECT u.* FROM %s u, "+
				"information_schema.COLLATIONS a, information_schema.COLLATIONS b "+
				"WHERE u.User = 'template' LIMIT %d", table, n),
			"UPDATE mysql.copies SET User = CONCAT('"+prefix+"', LPAD(@n := @n + 1, 6, '0'))",
			"INSERT INTO "+table+" SELECT * FROM mysql.copies", "FLUSH PRIVILEGES")
	})
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("%s%06d", prefix, n)
}

// TestMoreAccountsThanMaxRows checks that no list of a server's accounts is cut off.
func TestMoreAccountsThanMaxRows(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		db, fl := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"}), srv.Binary().Flavor
		defer db.Close()
		sidecar := bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)
		if err := db.Exec(ctx, sidecar...); err != nil {
			t.Fatal(err)
		}
		last := addRetiredAccounts(t, db, fl, dba.MaxRows+100)
		count := func(query string) string {
			t.Helper()
			r, err := db.Query(ctx, "SELECT COUNT(*) FROM "+query)
			if err != nil {
				t.Fatal(err)
			}
			return r.Text(0, 0)
		}

		creds := credentials.Generate()
		m := accounts.New(accounts.Config{
			DB: db, Credentials: creds, Log: slog.New(slog.DiscardHandler),
			Exclusive: func(_ context.Context, f func(bool) error) error { return f(false) },
		})
		// A new or changed user comes before the accounts that only await their first examination.
		for _, step := range []struct {
			grants grant.Set
			want   string
		}{{grant.Set{{Database: "shop"}: grant.Select}, "1"}, {nil, "0"}} {
			rec := &topov1.User{}
			users.Encode(rec, []users.Account{{Name: grant.Name{User: "zoe", Host: "%"}, Grants: step.grants}})
			d := &accounts.Desired{
				Databases: map[string]string{"shop": "shop"}, Users: map[string]*topov1.User{"zoe": rec},
			}
			began := time.Now()
			if _, err := m.Sync(ctx, fl, d); err != nil {
				t.Fatal(err)
			}
			t.Logf("one pass: %s", time.Since(began))
			if got := count("mysql.db WHERE User LIKE 'plr_u_zoe%' AND Db = 'shop'"); got != step.want {
				t.Errorf("the user has %s grants on the database, want %s", got, step.want)
			}
		}

		lock := bootstrap.NewAccountLock(db, creds.App.User)
		// The server lists this account after the first dba.MaxRows.
		if err := db.Exec(ctx, fl.LockAccounts(true, last)); err != nil {
			t.Fatal(err)
		}
		if isLocked, err := lock.LockedOnServer(ctx, fl); err != nil || !isLocked {
			t.Errorf("one locked account was found: %t, %v", isLocked, err)
		}
		for _, step := range []struct {
			locked     bool
			otherState string
		}{{true, "0"}, {false, "1"}} {
			began := time.Now()
			if _, err := lock.Set(ctx, fl, step.locked); err != nil {
				t.Fatal(err)
			}
			t.Logf("set locked = %t: %s", step.locked, time.Since(began))
			states := "(SELECT '' AS name, '' AS state UNION ALL " + fl.GatewayAccounts(creds.App.User) + ") a"
			if got := count(states + " WHERE state = '" + step.otherState + "'"); got != "0" {
				t.Errorf("set locked = %t: %s accounts have the other state", step.locked, got)
			}
		}
	})
}

// TestGrantOnLaterColumn checks that a grant need not wait for an audit once its column exists.
func TestGrantOnLaterColumn(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		db := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"})
		defer db.Close()
		m := accounts.New(accounts.Config{
			DB: db, Credentials: credentials.Generate(), Log: slog.New(slog.DiscardHandler),
			Exclusive: func(_ context.Context, f func(bool) error) error { return f(false) },
		})
		rec, column := &topov1.User{}, grant.Object{Database: "shop", Table: "t"}.WithColumn("id")
		users.Encode(rec, []users.Account{
			{Name: grant.Name{User: "ann", Host: "%"}, Grants: grant.Set{column: grant.Select}},
		})
		d := &accounts.Desired{
			Databases: map[string]string{"shop": "shop"}, Users: map[string]*topov1.User{"ann": rec},
		}
		for i, step := range []struct {
			ddl            []string
			wantIncomplete bool
			wantGrants     string
		}{
			{bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1), false, "0"},
			{[]string{"CREATE DATABASE shop", "CREATE TABLE shop.t (id int PRIMARY KEY)"}, true, "1"},
			{[]string{"CREATE TABLE shop.other (id int PRIMARY KEY)"}, false, "1"},
		} {
			if err := db.Exec(t.Context(), step.ddl...); err != nil {
				t.Fatal(err)
			}
			isIncomplete := m.ReexamineIncomplete()
			if _, err := m.Sync(t.Context(), srv.Binary().Flavor, d); err != nil {
				t.Fatal(err)
			}
			r, err := db.Query(t.Context(), "SELECT COUNT(*) FROM mysql.columns_priv WHERE Db = 'shop'")
			if err != nil {
				t.Fatal(err)
			}
			if isIncomplete != step.wantIncomplete || r.Text(0, 0) != step.wantGrants {
				t.Errorf("step %d: the account was incomplete: %t, and has %s grants", i, isIncomplete, r.Text(0, 0))
			}
		}
	})
}

// TestMarkerKeysAreReplicated checks that a primary logs each key once, and a replica none.
func TestMarkerKeysAreReplicated(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, srv *servers.Server) {
		db := dba.Open(dba.Config{Network: "unix", Addr: srv.Socket, User: "root"})
		defer db.Close()
		sidecar := bootstrap.PlanSidecar(bootstrap.SidecarTables(), bootstrap.SidecarSchema{}, 1)
		if err := db.Exec(t.Context(), sidecar...); err != nil {
			t.Fatal(err)
		}
		binlogSize := func() string {
			r, err := db.Query(t.Context(), "SHOW BINARY LOGS")
			if err != nil {
				t.Fatal(err)
			}
			return r.Text(len(r.Rows)-1, 1)
		}
		first, second := credentials.Generate(), credentials.Generate()
		for _, step := range []struct {
			name            string
			creds           credentials.Credentials
			isPrimary, logs bool
		}{
			{"a replica", first, false, false},
			{"a primary", first, true, true},
			{"the same passwords", first, true, false},
			{"a rotation", second, true, true},
		} {
			before := binlogSize()
			m := accounts.New(accounts.Config{
				DB: db, Credentials: step.creds, Log: slog.New(slog.DiscardHandler),
				Exclusive: func(_ context.Context, f func(bool) error) error { return f(false) },
				IsPrimary: func() bool { return step.isPrimary },
			})
			d := &accounts.Desired{Databases: map[string]string{"shop": "shop"}}
			if _, err := m.Sync(t.Context(), srv.Binary().Flavor, d); err != nil {
				t.Fatalf("%s: %v", step.name, err)
			}
			if logs := binlogSize() != before; logs != step.logs {
				t.Errorf("%s: the binlog has grown: %t, want %t", step.name, logs, step.logs)
			}
		}
		// A replica that has missed the first passwords gets only the copies.
		r, err := db.Query(t.Context(), marker.ReadSQL+" AND name LIKE '%@%'")
		if err != nil {
			t.Fatal(err)
		}
		var copies marker.Keys
		for _, secret := range r.Pairs() {
			copies = append(copies, marker.FromRow([]byte(secret)))
		}
		digest := marker.Sum("test")
		if !marker.Verify(copies, digest, marker.KeyOf(first.App.Secret()).Sign(digest).Append(nil)) {
			t.Error("no replicated key verifies a marker of the first passwords")
		}
	})
}
