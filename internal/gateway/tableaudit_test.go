package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// auditTable changes the setting of a table, and waits until the gateway's watch has applied it.
func (b *fixture) auditTable(t *testing.T, table string, reads, writes bool) {
	t.Helper()
	before := b.gw.shared.AuditedTables.Load()
	err := b.topo.SetAuditedTable(t.Context(), &topov1.AuditedTable{Table: &table, Reads: &reads, Writes: &writes})
	if err != nil {
		t.Fatal(err)
	}
	b.waitFor(t, "the setting of "+table, func() bool { return b.gw.shared.AuditedTables.Load() != before })
}

// tableEntries returns the entries about tables that run adds, as sorted "ACTION OBJECT RESULT".
func (b *fixture) tableEntries(t *testing.T, c *client.Conn, run func()) (entries []string) {
	t.Helper()
	// A session writes its entries after its response, but before it reads the next command.
	mustExec(t, c, "DO 0")
	b.gw.audit.Record(audit.Entry{Action: "MARK"})
	run()
	mustExec(t, c, "DO 0")
	for _, e := range b.gw.audit.Recent() {
		if e.Action == "MARK" {
			break
		}
		verb, _, _ := strings.Cut(strings.TrimPrefix(e.Action, "MAY "), ",")
		if verb != "READ" && verb != "WRITE" {
			continue
		}
		if e.Peer == "" || e.Detail == "" || strings.Contains(e.Detail, "4111") {
			t.Errorf("an entry lacks its peer or statement, or has a value: %+v", e)
		}
		entries = append(entries, fmt.Sprint(e.Action, " ", e.Object, " ", e.Result))
	}
	slices.Sort(entries)
	return entries
}

func (b *fixture) auditedTables(t *testing.T) {
	b.addDatabase(t, "vault", "main", 0x10, "")
	b.addDatabase(t, "Annex", "main", 0x10, "")
	b.addDatabase(t, "bank", "shop", 0x10, `{"sharded": true}`)
	c := b.dialWithLocalFile(t, b.addr, "vault")
	expectAll(t, c, "CREATE TABLE holder (id int PRIMARY KEY)", "CREATE TABLE plain (id int)",
		"CREATE TABLE card (id int PRIMARY KEY, h int, FOREIGN KEY (h) REFERENCES holder (id) ON DELETE CASCADE)",
		"CREATE TABLE inbox (id int)", "CREATE VIEW cards AS SELECT id FROM card",
		"CREATE TRIGGER pass AFTER INSERT ON inbox FOR EACH ROW INSERT INTO card (id) VALUES (NEW.id)",
		"CREATE FUNCTION total() RETURNS int READS SQL DATA RETURN (SELECT COUNT(*) FROM cards)",
		"CREATE PROCEDURE wipe() DELETE FROM card", "CREATE PROCEDURE harmless() SELECT * FROM plain",
		"CREATE PROCEDURE dynamic() BEGIN PREPARE s FROM 'DO 1'; EXECUTE s; END",
		"CREATE VIEW Annex.afar AS SELECT id FROM vault.card", "CREATE TABLE Annex.root (id int PRIMARY KEY)",
		"ALTER TABLE holder ADD FOREIGN KEY (id) REFERENCES Annex.root (id) ON DELETE CASCADE",
		"CREATE TABLE bank.customer (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TABLE bank.account (id int PRIMARY KEY, c int) SHARD BY (id)",
		"ALTER TABLE bank.account ADD FOREIGN KEY (c) REFERENCES bank.customer (id) ON DELETE CASCADE",
		"CREATE PROCEDURE bank.report() SELECT COUNT(*) FROM account",
		"CREATE TABLE bank.queue (id int PRIMARY KEY) SHARD BY (id)",
		"CREATE TRIGGER bank.fire AFTER INSERT ON bank.queue FOR EACH ROW DELETE FROM account")

	// Both plans are older than the choice of tables.
	const point = "SELECT id FROM card WHERE id = 4111"
	mustExec(t, c, point)
	early, err := c.Prepare(t.Context(), point)
	if err != nil {
		t.Fatal(err)
	}
	b.auditTable(t, "vault.card", true, true)
	b.auditTable(t, "bank.account", true, true)
	// An operator may change query rules, which are in the same record.
	rule := &topov1.QueryRule{Name: new("other"), User: new("unused"), Block: new(true)}
	if err := b.topo.SetQueryRule(t.Context(), rule); err != nil {
		t.Fatal(err)
	}
	if tables, err := b.topo.AuditedTables(t.Context()); err != nil || len(tables) != 2 {
		t.Fatalf("after a change of the rules, the audited tables are %v, %v", tables, err)
	}

	const (
		read, write, both = "READ vault.card ok", "WRITE vault.card ok", "READ, WRITE vault.card ok"
		mayRead, mayWrite = "MAY READ vault.card ok", "MAY WRITE vault.card ok"
		mayDoBoth         = "MAY READ, MAY WRITE vault.card ok"
		readSharded       = "READ bank.account ok"
	)
	check := func(c *client.Conn, line string, want ...string) {
		t.Helper()
		response := ""
		if got := b.tableEntries(t, c, func() { response = runLine(c, line) }); !slices.Equal(got, want) {
			t.Errorf("%s: got the entries %q, want %q; response: %s", line, got, want, response)
		}
	}
	b.file = "4111\n"
	for _, way := range []struct {
		line string
		want []string
	}{
		{point, []string{read}},
		{"@exec " + point, []string{read}},
		{point + "; SELECT * FROM plain; " + point, []string{read, read}},
		{"PREPARE p FROM '" + point + "'; EXECUTE p", []string{read}},
		{"SELECT * FROM plain", nil},
		{"WITH card AS (SELECT 1) SELECT * FROM card", nil},
		{"BEGIN; INSERT INTO plain VALUES (1); COMMIT", nil},
		{"CALL harmless()", nil},
		{"REPLACE INTO card (id) VALUES (4111)", []string{write}},
		{"INSERT INTO card (id) VALUES (4111)", []string{"WRITE vault.card failed"}},
		{"UPDATE card SET h = NULL WHERE id = 4111", []string{both}},
		{"SELECT * FROM card FOR UPDATE", []string{read}},
		{"SELECT * FROM cards", []string{mayRead}},
		{"SELECT * FROM Annex.afar", []string{mayRead}},
		{"DELETE FROM cards", []string{mayDoBoth}},
		{"SELECT total()", []string{mayRead}},
		{"INSERT INTO inbox VALUES (1); CALL wipe()", []string{mayDoBoth, mayDoBoth}},
		{"CALL dynamic()", []string{mayDoBoth}},
		{"DELETE FROM holder", []string{mayWrite}},
		{"DELETE FROM Annex.root", []string{mayWrite}},
		{"SET @n = (SELECT COUNT(*) FROM card)", []string{read}},
		{"SET @n = total()", []string{mayRead}},
		{"DO (SELECT COUNT(*) FROM card)", []string{read}},
		{"LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE card (id)", []string{write}},
		{"HANDLER card OPEN AS plain; HANDLER plain READ FIRST; HANDLER plain CLOSE", []string{mayRead, mayRead, read}},
		{"CREATE TABLE copy SELECT * FROM card; DROP TABLE copy", []string{read}},
		{"TRUNCATE card", []string{write}},
		{"RENAME TABLE card TO hidden", []string{"READ, WRITE vault.card denied"}},
		{"ALTER TABLE card RENAME TO Annex.card", []string{"READ, WRITE vault.card denied"}},
		{"SELECT * FROM bank.account", []string{readSharded}},
		{"SELECT * FROM card JOIN bank.account USING (id)", []string{readSharded, read}},
		{"LOAD DATA LOCAL INFILE 'f' REPLACE INTO TABLE bank.account (id)", []string{"WRITE bank.account ok"}},
		{"DELETE FROM bank.customer", []string{"MAY WRITE bank.account ok"}},
		// The second entry is that of the statement in the procedure, which the gateway runs.
		{"CALL bank.report()", []string{"MAY READ bank.account ok", readSharded}},
	} {
		check(c, way.line, way.want...)
		check(c, way.line, way.want...) // with the cached plan
	}
	for range 2 {
		got := b.tableEntries(t, c, func() {
			rows, err := early.Execute(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			formatResults(rows)
		})
		if !slices.Equal(got, []string{read}) {
			t.Errorf("a statement that was prepared earlier got the entries %q", got)
		}
	}
	check(b.dial(t, "bank:-80"), "SELECT * FROM account", readSharded)
	check(b.dial(t, "vault"), "BATCH LIMIT 10 DRY RUN DELETE FROM card WHERE h = 4111", both)
	b.newUser(t, "outsider", "SELECT ON vault.plain")
	check(b.login(t, "outsider", "vault"), point, "READ vault.card denied")

	// A server does not parse it either.
	check(c, "SELECT 'x' 4111 'y' FROM card", "MAY READ, MAY WRITE vault.card failed")

	got := b.tableEntries(t, c, func() { mustExec(t, c, "INSERT INTO bank.queue VALUES (1)") })
	if !slices.Contains(got, "WRITE bank.account ok") {
		t.Errorf("a trigger that the gateway runs got the entries %q", got)
	}
	for i := range b.servers {
		server := connect(t, b.servers[i].Addr, "")
		mustExec(t, server, "SET GLOBAL event_scheduler = ON")
		defer mustExec(t, server, "SET GLOBAL event_scheduler = OFF")
	}
	mustExec(t, c, "CREATE EVENT bank.nightly"+soon+"DO SELECT MAX(c) FROM account")
	b.waitFor(t, "the entry of an event that the gateway runs", func() bool {
		return slices.ContainsFunc(b.gw.audit.Recent(), func(e audit.Entry) bool {
			return e.Action == "READ" && e.Actor == "root@%" && strings.Contains(e.Detail, "MAX")
		})
	})

	// The cached plan of a statement must not hide that its view has changed.
	mustExec(t, c, "CREATE VIEW changing AS SELECT id FROM plain")
	check(c, "SELECT id FROM changing")
	mustExec(t, c, "ALTER VIEW changing AS SELECT id FROM card")
	check(c, "SELECT id FROM changing", mayRead)

	b.auditTable(t, "vault.card", false, false)
	b.auditTable(t, "vault.*", false, true)
	check(c, point)
	check(c, "DELETE FROM plain", "WRITE vault.plain ok")
	check(c, "RENAME TABLE card TO renamed", write, "WRITE vault.renamed ok")
}

// administrationInStoredCode has a server run procedures with DDL and with SET PASSWORD.
func (b *fixture) administrationInStoredCode(t *testing.T) {
	c := connect(t, b.addr, "main")
	expectAll(t, c, "CREATE TABLE staged (password int)", "CREATE PROCEDURE unstage(n int) TRUNCATE staged",
		"CREATE PROCEDURE restage() UPDATE staged SET password = 1",
		"CALL unstage(4111)", "CALL unstage(4111)", "CALL restage()", "DO 0")
	var got []string
	for _, e := range b.gw.audit.Recent() {
		if e.Action == "MAY RUN DDL" {
			got = append(got, fmt.Sprint(e.Object, " ", e.Result, " ", e.Detail))
		}
	}
	const entry = "main ok TRUNCATE TABLE in CALL unstage(?)"
	if !slices.Equal(got, []string{entry, entry}) {
		t.Errorf("the audit log has %q", got)
	}
	if b.gw.shared.MariaDB {
		const body = " open_up() SET @a = 1, PASSWORD = ''"
		for _, sql := range []string{"CREATE OR REPLACE PROCEDURE" + body, "BEGIN NOT ATOMIC SET PASSWORD = ''; END"} {
			if _, err := c.Exec(t.Context(), sql); !strings.Contains(fmt.Sprint(err), "SET PASSWORD in stored code") {
				t.Errorf("%s: got %v", sql, err)
			}
		}
	}
	expectAll(t, c, "DROP PROCEDURE unstage", "DROP PROCEDURE restage", "DROP TABLE staged")
}

// auditedDynamicSQL has a server run DDL whose text is in neither the procedure nor the call.
func (b *fixture) auditedDynamicSQL(t *testing.T) {
	// The gateway itself runs the dynamic SQL of a user who can reach a spread database.
	b.addDatabase(t, "staging", "main", 0x10, "")
	b.newUser(t, "stager", "CREATE, DROP, CREATE ROUTINE, EXECUTE ON staging.*")
	c := b.login(t, "stager", "staging")
	b.defineAsTrusted(t, c, "stager",
		"CREATE PROCEDURE run(q text) BEGIN SET @q = q; PREPARE s FROM @q; EXECUTE s; END")
	expectAll(t, c, "CREATE TABLE staged (id int PRIMARY KEY)", "CALL run(CONCAT('TRUN', 'CATE staged'))", "DO 0")
	isCall := func(e audit.Entry) bool {
		return e.Action == "MAY RUN DDL" && strings.HasPrefix(e.Detail, "dynamic SQL in CALL run(")
	}
	if entries := b.gw.audit.Recent(); !slices.ContainsFunc(entries, isCall) {
		t.Errorf("the audit log lacks the call: %v", entries)
	}
}
