package trash

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/fanout"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/changes/trash"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	tableplacement "github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A restore brings rows back with RENAME TABLE, which a consumer of a merged binlog cannot follow.
// So the tables are first written into the shards' binlogs: their definitions as notes, and their
// rows as inserts into a scratch table. Gateways hold the writes of the destinations meanwhile.
// Each attempt starts by emptying the consumers' tables, so it can be repeated.

// scratchTable is in the holding database, and is released with it.
const scratchTable = "_pelorus_logged_rows"

// logging writes the tables of one restore into the binlogs.
type logging struct {
	restore
	db    *topo.Database
	saved *vschema.Document
	// existing has the destinations that are empty tables now.
	existing []string
	// conns has a session for each shard of the restore.
	conns []*client.Conn
}

// withLogging calls f if the keyspace of a database has a merged binlog.
func (s Service) withLogging(ctx context.Context, l logging, f func(logging) error) error {
	keyspace, _, err := s.Topo.Keyspace(ctx, l.db.Keyspace)
	if err != nil || keyspace.GetBinlog() == nil {
		return err
	}
	l.conns = make([]*client.Conn, len(l.shards))
	defer func() {
		for _, conn := range l.conns {
			if conn != nil {
				conn.Close()
			}
		}
	}()
	err = fanout.All(fanout.Shards, l.shards, func(i int, sh *shard) (err error) {
		l.conns[i], err = shards.Dial(ctx, sh.primary, s.DBA) // no other account may read the trash
		return err
	})
	if err == nil {
		err = f(l)
	}
	if err != nil {
		return fmt.Errorf("write the tables of %s into the merged binlog: %w", l.first().GetId(), err)
	}
	return nil
}

// loggedTable is a table that a restore writes into the log.
type loggedTable struct {
	// KeptTable is the one of copies with the most reliable definition.
	*tabletv1.KeptTable
	// copies has an element for each shard, which is nil if the shard has not kept the table.
	copies []*tabletv1.KeptTable
	into   string
	// moving and staying count the shards whose agents have begun to move it, and the others.
	moving, staying int
}

// readTables drops the scratch table, and returns the selected ones.
// Sequences come first, because a default may use one.
func (l logging) readTables(ctx context.Context) (tables []loggedTable, _ error) {
	scratch := value.Ident(l.holdingDatabase()) + "." + scratchTable
	records := make([]*tabletv1.TrashRecord, len(l.conns))
	if err := fanout.All(fanout.Shards, l.conns, func(i int, conn *client.Conn) (err error) {
		// This waits for a session of a failed attempt, whose rows must not follow the next note.
		if err := execAll(ctx, conn, "DROP TABLE IF EXISTS "+scratch); err != nil {
			return err
		}
		records[i], err = l.readWholeRecord(ctx, conn)
		return err
	}); err != nil {
		return nil, err
	}
	for i, name := range l.selected() {
		t := loggedTable{into: l.destinations()[i], copies: make([]*tabletv1.KeptTable, len(records))}
		for shard, r := range records {
			kept := findTable(r, name)
			switch {
			case kept == nil, kept.Problem != nil:
				continue
			case kept.Destination != nil:
				t.moving++
			default:
				t.staying++
			}
			t.copies[shard] = kept
			if !t.GetHasRows() { // an empty copy can be out of date
				t.KeptTable = kept
			}
		}
		switch {
		case t.KeptTable == nil:
		case isSequence(t.KeptTable):
			tables = slices.Insert(tables, 0, t)
		default:
			tables = append(tables, t)
		}
	}
	return tables, nil
}

func hasOption(t *tabletv1.KeptTable, name string) bool {
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	return err == nil && def.Options.Get(name) != nil
}

// isSequence reports whether a table, which may be nil, is one of MariaDB's sequences.
func isSequence(t *tabletv1.KeptTable) bool { return hasOption(t, "SEQUENCE") }

// checkTables returns the tables that no earlier attempt has begun to move. It refuses a restore
// that an agent would refuse later, when the consumers have lost a client's rows.
func (l logging) checkTables(ctx context.Context) ([]loggedTable, error) {
	tables, err := l.readTables(ctx)
	if err != nil {
		return nil, err
	}
	tables = slices.DeleteFunc(tables, func(t loggedTable) bool { return t.moving > 0 })
	for _, t := range tables {
		// A replica could not truncate it.
		if slices.Contains(l.existing, t.into) && hasOption(t.KeptTable, "WITH SYSTEM VERSIONING") {
			return nil, errcode.New(errcode.RestoreNameTaken, "table "+t.into, "a system-versioned table has its name")
		}
		if err := l.checkUnused(ctx, t.into); err != nil {
			return nil, err
		}
	}
	return tables, nil
}

// checkUnused returns errcode.RestoreNameTaken if a client has created or filled a destination.
func (l logging) checkUnused(ctx context.Context, into string) error {
	// The lock makes the query wait for a row that an open transaction has inserted.
	query := "SELECT 1 FROM " + value.Ident(l.db.DBName) + "." + value.Ident(into) + move.NoView +
		" LIMIT 1 LOCK IN SHARE MODE"
	return fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
		_, rows, err := conn.QueryAll(ctx, query)
		switch {
		case errno.IsMissingTable(err):
			return nil
		case err != nil:
			return err
		case len(rows) > 0:
			return errcode.New(errcode.RestoreNameTaken, "table "+into, "it has new rows")
		case !slices.Contains(l.existing, into):
			return errcode.New(errcode.RestoreNameTaken, "table "+into, "a new table has its name")
		}
		return nil
	})
}

// logTables logs the result of checkTables.
func (l logging) logTables(ctx context.Context, tables []loggedTable) error {
	for _, t := range tables {
		if err := l.logDefinition(ctx, t.KeptTable, t.into); err != nil {
			return err
		}
		isReference := l.saved.Tables[t.GetName()].Type == vschema.TypeReference
		if err := fanout.All(fanout.Shards, t.copies, func(shard int, kept *tabletv1.KeptTable) error {
			isFurtherSequence := isSequence(kept) && !l.db.IsHome(l.shards[shard].GetName())
			isCopy := isReference && shard > 0 || isFurtherSequence
			if isCopy || !kept.GetHasRows() {
				return nil
			}
			return l.logRows(ctx, l.conns[shard], kept, t.into)
		}); err != nil {
			return err
		}
	}
	return nil
}

// readWholeRecord returns a shard's record with its definitions, which the agents' lists omit.
func (p *part) readWholeRecord(ctx context.Context, conn *client.Conn) (*tabletv1.TrashRecord, error) {
	_, rows, err := conn.QueryAll(ctx, fmt.Sprintf("SELECT record FROM %s.%s WHERE id = %s AND db = %s", flavor.Sidecar,
		trash.RecordTable, value.String(p.first().GetId()), value.String(p.database())))
	if err != nil {
		return nil, err
	}
	if len(rows) == 0 {
		return nil, errcode.New(errcode.NoSuchDropped, p.id())
	}
	record := new(tabletv1.TrashRecord)
	return record, proto.Unmarshal([]byte(rows[0][0].String()), record)
}

// logDefinition gives consumers an empty table with its keys and triggers.
func (l logging) logDefinition(ctx context.Context, kept *tabletv1.KeptTable, into string) error {
	const settings = "SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES'"
	if slices.Contains(l.existing, into) {
		return l.logNote(ctx, into, settings, ddlnote.Note{SQL: [][]byte{[]byte("TRUNCATE " + value.Ident(into))}})
	}
	def, err := ddl.ParseDefinition(string(kept.GetDefinition()))
	if err != nil {
		return err
	}
	server, _, err := flavor.Detect(l.conns[0].ServerVersion())
	if err != nil {
		return err
	}
	// Like the agents, this gives a copy nothing whose name the original may still have.
	isCopy := into != kept.GetName()
	text := def.Filter(func(e parse.TableElement) bool {
		_, isKey := e.(*parse.ForeignKeyDef)
		_, isCheck := e.(*parse.CheckDef)
		hasSharedName := isKey || isCheck && !server.IsMariaDB()
		return !isCopy || !hasSharedName
	})
	text = text[:def.Name.Start] + value.Ident(into) + text[def.Name.End:]
	var triggers []*stored.Object
	if !isCopy {
		remote := tableplacement.Supplement{Flavor: server}
		for _, key := range l.saved.Tables[kept.GetName()].ForeignKeys {
			remote.Keys = append(remote.Keys, key.Definition())
		}
		text = remote.Apply(text)
		triggers = kept.GetDependents().GetTriggers()
	}
	create := ddlnote.Note{SQL: [][]byte{[]byte("DROP TABLE IF EXISTS " + value.Ident(into)), []byte(text)}}
	if err := l.logNote(ctx, into, settings, create); err != nil {
		return err
	}

	destination := stored.Destination{
		From: l.first().GetDatabase().GetDbName(), To: l.db.DBName, Names: map[string]bool{},
	}
	for _, name := range l.tables() {
		destination.Names[strings.ToLower(name)] = true
	}
	for _, trigger := range triggers {
		if trigger.Sql == nil { // the agents cannot create it either
			continue
		}
		settings := fmt.Sprintf("SET character_set_client = %s, collation_connection = %s, sql_mode = %s",
			value.String(trigger.GetCharacterSetClient()), value.String(trigger.GetCollationConnection()),
			value.String(trigger.GetSqlMode()))
		sql := destination.Translate(trigger, trigger.GetDefiner()).GetSql()
		if err := l.logNote(ctx, into, settings, ddlnote.Note{SQL: [][]byte{sql}}); err != nil {
			return err
		}
	}
	return nil
}

// logNote writes a note about a table on all shards. settings is a SET statement for its SQL.
func (l logging) logNote(ctx context.Context, table, settings string, note ddlnote.Note) error {
	note.Scope = ddlnote.ScopeOf(len(l.conns))
	note.ID = rand.Text()
	note.Subject = &ddlnote.Subject{Database: l.db.DBName, Table: table}
	note.Database = l.db.Name
	note.TimeZone = "+00:00"
	// The merge waits for a note that only some shards have, so a canceled call must not stop here.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	return fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
		return execAll(ctx, conn, settings, note.Carrier(flavor.Sidecar))
	})
}

// logRows logs the rows that one shard has kept of a table as inserts into another.
func (l logging) logRows(ctx context.Context, conn *client.Conn, t *tabletv1.KeptTable, into string) error {
	name := t.GetName()
	holding := trash.HoldingDatabase(l.first().GetId(), l.database())
	kept := value.Ident(holding) + "." + value.Ident(name)
	scratch := value.Ident(holding) + "." + scratchTable
	const settings = "SET NAMES utf8mb4, character_set_results = NULL, foreign_key_checks = 0, " +
		"sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"
	if err := execAll(ctx, conn, settings); err != nil {
		return err
	}
	subject := &ddlnote.Subject{Database: l.db.DBName, Table: into}
	if err := execAll(ctx, conn, "CREATE TABLE "+scratch+" LIKE "+kept); err != nil {
		return err
	}
	logWhole := func(rows string) error {
		insert := ddlnote.Note{Subject: subject}.On("INSERT INTO " + scratch + " " + rows)
		return execAll(ctx, conn, "BEGIN", insert, "COMMIT", "DROP TABLE "+scratch)
	}
	// An insert into a sequence replaces its only row.
	if isSequence(t) {
		return logWhole("SELECT * FROM " + kept)
	}
	table, err := tabledef.LoadOne(ctx, conn, holding, name)
	if err != nil {
		return err
	}
	var columns []string
	for _, i := range table.WritableColumns() {
		columns = append(columns, value.Ident(table.Columns[i].Name))
	}
	list := strings.Join(columns, ", ")
	// A scan by key would miss the history, and a DELETE would not empty the scratch table.
	if table.Definition.Versioned {
		if err := execAll(ctx, conn, "SET system_versioning_insert_history = ON"); err != nil {
			return err
		}
		list += ", " + move.IdentList(periodColumns(table.Definition))
		return logWhole(fmt.Sprintf("(%s) SELECT %[1]s FROM %s FOR SYSTEM_TIME ALL", list, kept))
	}

	limits := chunk.Limits{
		FirstRows: 200, MinRows: 10, MaxRows: 10_000, UnseekableRows: 10_000, Growth: 2,
		Duration: 200 * time.Millisecond,
	}
	for scan := chunk.NewScan(table, nil, chunk.NewSizer(limits)); !scan.Done(); {
		next, err := scan.Next(ctx, conn)
		if err != nil {
			return err
		}
		began := time.Now()
		insert := fmt.Sprintf("INSERT INTO %s (%s) SELECT %[2]s FROM %s AS kept WHERE %s", scratch, list, kept,
			table.RangeCondition("kept", next.Range))
		insert = ddlnote.Note{Subject: subject}.On(insert)
		if err := execAll(ctx, conn, "BEGIN", insert, "DELETE FROM "+scratch, "COMMIT"); err != nil {
			return err
		}
		scan.Observe(next, chunk.Result{Rows: next.Rows, Elapsed: time.Since(began)})
	}
	return execAll(ctx, conn, "DROP TABLE "+scratch)
}

// periodColumns returns the two columns that have the lifetime of a system-versioned row.
func periodColumns(def *catalog.Table) (names []string) {
	for _, c := range def.Columns {
		if c.Generated == "ROW START" || c.Generated == "ROW END" {
			names = append(names, c.Name)
		}
	}
	if len(names) == 0 { // the server has added them, and hides them
		return []string{"row_start", "row_end"}
	}
	return names
}

// retract takes those logged tables away from the consumers that stay in the trash after a failure.
// Gateways must still hold the writes. isRefused is true if no repetition can finish the restore.
func (l logging) retract(ctx context.Context, isRefused bool) error {
	tables, err := l.readTables(ctx)
	if err != nil {
		return err
	}
	for _, t := range tables {
		if t.staying == 0 || t.moving > 0 && !isRefused {
			continue
		}
		undo := "DROP TABLE IF EXISTS "
		if slices.Contains(l.existing, t.into) {
			undo = "TRUNCATE "
		}
		note := ddlnote.Note{SQL: [][]byte{[]byte(undo + value.Ident(t.into))}}
		err := l.checkUnused(ctx, t.into)
		switch {
		// A write has bypassed the gateways' hold, or only some shards have refused the table.
		case t.moving > 0, errcode.Has(err, errcode.RestoreNameTaken):
			note = ddlnote.Note{Stop: "the restore of " + t.into + " has failed halfway"}
		case err != nil:
			return err
		}
		if err := l.logNote(ctx, t.into, "SET NAMES utf8mb4", note); err != nil {
			return err
		}
	}
	return nil
}

// execAll runs statements while the server is writable. On MariaDB, the account ignores read_only.
func execAll(ctx context.Context, conn *client.Conn, statements ...string) error {
	for _, sql := range statements {
		_, rows, err := conn.QueryAll(ctx, "SELECT @@GLOBAL.read_only + 0")
		if err != nil {
			return err
		}
		if rows[0][0].String() != "0" {
			return errors.New("a primary has become read-only")
		}
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}
