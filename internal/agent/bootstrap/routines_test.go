package bootstrap

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// TestApplicationReadsSchema checks that a gateway sees the objects that the administrator created,
// after the agent has restored a missing procedure.
func TestApplicationReadsSchema(t *testing.T) {
	testenv.Require(t, testenv.Full)
	servers.ForEach(t, func(t *testing.T, s *servers.Server) {
		ctx, creds := t.Context(), credentials.Generate()
		db := dba.Open(dba.Config{Network: "unix", Addr: s.Socket, User: creds.DBA.User, Password: creds.DBA.Password})
		defer db.Close()
		p := NewProvisioner(db, creds, false)
		const body = `SELECT 'it''s', _latin1'\\'`
		root := dba.Open(db.As("root", ""))
		defer root.Close()
		if err := root.Exec(ctx, "CREATE DATABASE shop", "CREATE PROCEDURE shop.p(n int) "+body,
			"CREATE TABLE shop.t (a int PRIMARY KEY, b int, FOREIGN KEY (b) REFERENCES shop.t (a))",
			"CREATE VIEW shop.v AS SELECT a FROM shop.t"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.InitialSetup(ctx, "shop"); err != nil {
			t.Fatal(err)
		}
		if err := db.Exec(ctx, "DROP PROCEDURE "+infoschema.BodiesProcedure); err != nil {
			t.Fatal(err)
		}
		for _, repairs := range []bool{true, false} {
			if _, missing, err := p.Prepare(ctx, "shop"); err != nil || (missing != "") != repairs {
				t.Fatalf("missing: %q, %v", missing, err)
			}
		}
		app, err := client.Dial(ctx, client.Config{Addr: s.Addr, User: creds.App.User, Password: creds.App.Password})
		if err != nil {
			t.Fatal(err)
		}
		defer app.Close()
		got, err := infoschema.Reader{DBName: "shop", Query: func(sql string, row func([]string)) error {
			_, rows, err := app.QueryAll(ctx, sql)
			for _, values := range rows {
				var fields []string
				for _, v := range values {
					fields = append(fields, string(v))
				}
				row(fields)
			}
			if err != nil {
				t.Errorf("%s: %v", sql, err)
			}
			return err
		}}.Shard("-")
		if err != nil {
			t.Fatal(err)
		}
		if r := got.Routines[0]; r.Body != body || len(r.Params) != 1 {
			t.Errorf("procedure: %+v", r)
		}
		if got.Tables["v"].View.Definition == "" || len(got.Tables["t"].ForeignKeys) != 1 {
			t.Errorf("view %+v, table %+v", got.Tables["v"].View, got.Tables["t"])
		}
	})
}
