package trash

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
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
	"github.com/pelorusdb/pelorus/internal/workflow"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// A restore brings rows back with RENAME TABLE, which a consumer of a merged binlog cannot follow.
// So the tables are first written into the shards' binlogs: their definitions as notes, and their
// rows as inserts into a scratch table. Gateways hold the statements on them meanwhile.
// Each attempt starts by emptying the consumers' tables, so it can be repeated.

// scratchTable is in the holding database, and is released with it.
const scratchTable = "_pelorus_logged_rows"

// logging writes the tables of one restore into the binlogs.
type logging struct {
	restore
	db    *topo.Database
	saved *vschema.Document
	work  *run.Work
	// dial opens a session of the only account that may read the trash.
	dial func(*shard) (*client.Conn, error)
	// conns has a session for each shard of the restore.
	conns []*client.Conn
}

// eachLog returns a step that calls do for each part whose keyspace has a merged binlog.
func (s Service) eachLog(do func(logging, context.Context) error) func(context.Context, *run.Work) error {
	return s.eachPart(func(ctx context.Context, w *run.Work, r restore) error {
		return s.withLogging(ctx, w, r, func(l logging) error {
			if err := l.finishNote(ctx); err != nil {
				return err
			}
			return do(l, ctx)
		})
	})
}

// withLogging calls f if the keyspace of r has a merged binlog.
func (s Service) withLogging(ctx context.Context, w *run.Work, r restore, f func(logging) error) error {
	keyspace, _, err := s.Topo.Keyspace(ctx, r.first().GetDatabase().GetKeyspace())
	if err != nil || keyspace.GetBinlog() == nil {
		return err
	}
	return s.withSessions(ctx, w, r, f)
}

// withSessions calls f when the sessions of all earlier attempts have ended.
func (s Service) withSessions(ctx context.Context, w *run.Work, r restore, f func(logging) error) (err error) {
	l := logging{restore: r, work: w, conns: make([]*client.Conn, len(r.shards))}
	l.dial = func(sh *shard) (*client.Conn, error) { return shards.Dial(ctx, sh.primary, s.DBA) }
	if l.db, err = s.Topo.Database(ctx, r.into); err != nil {
		return err
	}
	if l.saved, err = r.savedVSchema(); err != nil {
		return err
	}
	defer closeAll(l.conns)
	err = fanout.All(fanout.Shards, l.shards, func(i int, sh *shard) (err error) {
		if l.conns[i], err = l.dial(sh); err != nil {
			return err
		}
		return l.endEarlierSession(ctx, l.conns[i])
	})
	// If this node still owns the workflow now, a successor will find and end these sessions.
	if err == nil {
		_, err = s.Topo.Txn(ctx, w.Fence(), nil)
	}
	if err == nil {
		err = f(l)
	}
	if err != nil {
		return fmt.Errorf("write the tables of %s into the merged binlog: %w", l.id(), err)
	}
	return nil
}

func closeAll(conns []*client.Conn) {
	for _, conn := range conns {
		if conn != nil {
			conn.Close()
		}
	}
}

// endEarlierSession kills the session of an earlier attempt, whose rows and notes must not follow
// those of conn. Its control node may only have been paused. A named lock identifies the session.
func (l logging) endEarlierSession(ctx context.Context, conn *client.Conn) error {
	lock := value.String(l.holdingDatabase())
	_, rows, err := conn.QueryAll(ctx, "SELECT IFNULL(IS_USED_LOCK("+lock+"), 0)")
	if err != nil {
		return err
	}
	if holder := rows[0][0].String(); holder != "0" {
		_, _ = conn.Exec(ctx, "KILL "+holder) // it may have ended, and the lock tells
	}
	_, rows, err = conn.QueryAll(ctx, "SELECT GET_LOCK("+lock+", 30)")
	if err == nil && rows[0][0].String() != "1" {
		return errors.New("the session of an earlier attempt has not ended")
	}
	return err
}

// loggedTable is a table that a restore writes into the log.
type loggedTable struct {
	// KeptTable is the one of copies with the most reliable definition, or nil if there is none.
	*tabletv1.KeptTable
	name, into string
	// copies has an element for each shard, which is nil if the shard does not keep the table.
	copies []*tabletv1.KeptTable
	// liveTypes has the TABLE_TYPE of the destination on each shard, or "" if it is no table.
	liveTypes []string
}

func (t loggedTable) isLiveVersioned() bool { return slices.Contains(t.liveTypes, "SYSTEM VERSIONED") }

// isSettled reports whether the table has left the trash on all shards. It was logged before that.
func (t loggedTable) isSettled() bool {
	return !slices.ContainsFunc(t.copies, func(kept *tabletv1.KeptTable) bool { return !isRestored(kept) })
}

// hasKeptRows reports whether a shard has rows of the table in the trash.
func (t loggedTable) hasKeptRows(shard int) bool {
	return t.copies[shard].GetHasRows() && !isRestored(t.copies[shard])
}

func isRestored(t *tabletv1.KeptTable) bool { return t.GetDestination().GetDone() }

// readTables returns the selected tables that are not settled, even if their records are gone.
// Sequences come first, because a default may use one.
func (l logging) readTables(ctx context.Context) (tables []loggedTable, _ error) {
	for _, into := range l.destinations() {
		tables = append(tables, loggedTable{
			name: cmp.Or(l.table, into), into: into,
			copies: make([]*tabletv1.KeptTable, len(l.conns)), liveTypes: make([]string, len(l.conns)),
		})
	}
	if err := fanout.All(fanout.Shards, l.conns, func(shard int, conn *client.Conn) error {
		record, err := l.readWholeRecord(ctx, conn)
		if err != nil && !errcode.Has(err, errcode.NoSuchDropped) {
			return err
		}
		for _, t := range tables {
			if kept := findTable(record, t.name); kept != nil && kept.Problem == nil {
				t.copies[shard] = kept
			}
			query := "SELECT TABLE_TYPE FROM information_schema.TABLES WHERE TABLE_TYPE <> 'VIEW' AND " +
				"TABLE_SCHEMA = " + value.String(l.db.DBName) + " AND TABLE_NAME = " + value.String(t.into)
			if err := conn.EachRow(ctx, query, func(row []string) { t.liveTypes[shard] = row[0] }); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return nil, err
	}
	var sequences, others []loggedTable
	for _, t := range slices.DeleteFunc(tables, loggedTable.isSettled) {
		for _, kept := range t.copies {
			if kept != nil && !t.GetHasRows() { // an empty copy can be out of date
				t.KeptTable = kept
			}
		}
		if isSequence(t.KeptTable) {
			sequences = append(sequences, t)
		} else {
			others = append(others, t)
		}
	}
	return append(sequences, others...), nil
}

func hasOption(t *tabletv1.KeptTable, name string) bool {
	def, err := ddl.ParseDefinition(string(t.GetDefinition()))
	return err == nil && def.Options.Get(name) != nil
}

// isSequence reports whether a table, which may be nil, is one of MariaDB's sequences.
func isSequence(t *tabletv1.KeptTable) bool { return hasOption(t, "SEQUENCE") }

// logKept gives the consumers the tables as they will be after the rename.
func (l logging) logKept(ctx context.Context) error {
	tables, err := l.readTables(ctx)
	if err != nil {
		return err
	}
	err = l.guardParents(ctx, tables)
	for _, t := range tables {
		if err == nil && t.KeptTable != nil {
			err = l.logTable(ctx, t)
		}
	}
	// Each attempt logs all rows again, so only an outage is worth many.
	if errno.Of(err) != 0 && l.work.Attempt() >= stepTries && !errno.IsTransient(err) {
		return run.Permanent(err)
	}
	return permanentIfRefusal(err)
}

// logLive reverses logKept, however far the restore has got: it gives the consumers the tables as
// the servers have them now. These can have the rows of only some shards, or those of an event.
func (l logging) logLive(ctx context.Context) error {
	tables, err := l.readTables(ctx)
	if err != nil {
		return err
	}
	// The entry may have been released, and the scratch table needs its database.
	holding := value.Ident(l.holdingDatabase())
	if err := fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
		return execAll(ctx, conn, unseen+"CREATE DATABASE IF NOT EXISTS "+holding)
	}); err != nil {
		return err
	}
	for _, t := range slices.Backward(tables) {
		if cmp.Or(t.liveTypes...) == "" {
			err = l.logStatement(ctx, "DROP TABLE IF EXISTS", t.into)
		} else {
			clear(t.copies)
			err = l.logTable(ctx, t)
		}
		if err != nil {
			return err
		}
	}
	return fanout.All(fanout.Shards, l.conns, func(_ int, conn *client.Conn) error {
		_, err := l.readWholeRecord(ctx, conn)
		if errcode.Has(err, errcode.NoSuchDropped) {
			return execAll(ctx, conn, unseen+"DROP DATABASE IF EXISTS "+holding)
		}
		return err
	})
}

// lockInEngine makes LOCK TABLES take InnoDB's table lock too, which conflicts with every cascade.
const lockInEngine = "SET autocommit = 0, innodb_table_locks = 1, innodb_lock_wait_timeout = 10"

// logTable empties the consumers' table and fills it again. A shard logs its kept rows if it still
// has them, and otherwise those of the destination.
func (l logging) logTable(ctx context.Context, t loggedTable) error {
	isKept := func(shard int) bool { return t.copies[shard] != nil && !isRestored(t.copies[shard]) }
	// Gateways cannot hold an event, whose row could have the key of a logged one.
	locks := make([]*client.Conn, len(l.shards))
	defer closeAll(locks)
	if err := fanout.All(fanout.Shards, l.shards, func(i int, sh *shard) (err error) {
		if t.liveTypes[i] == "" {
			return nil
		}
		if locks[i], err = l.dial(sh); err != nil {
			return err
		}
		live := value.Ident(l.db.DBName) + "." + value.Ident(t.into)
		lock := []string{"SET lock_wait_timeout = 10", "LOCK TABLES " + live + " READ"}
		if !isKept(i) { // its own rows are logged, and a write of a parent must not change them
			return locks[i].ExecAll(ctx, slices.Insert(lock, 0, lockInEngine)...)
		}
		if err := locks[i].ExecAll(ctx, lock...); err != nil {
			return err
		}
		_, rows, err := locks[i].QueryAll(ctx, "SELECT 1 FROM "+live+move.NoView+" LIMIT 1")
		if len(rows) > 0 {
			return errcode.New(errcode.RestoreNameTaken, "table "+t.into, "it has new rows")
		}
		return err
	}); err != nil {
		return err
	}
	if err := l.logEmpty(ctx, t); err != nil {
		return err
	}

	isReference := l.saved.Tables[t.name].Type == vschema.TypeReference
	sequence := isSequence(t.KeptTable) || slices.Contains(t.liveTypes, "SEQUENCE")
	if err := fanout.All(fanout.Shards, l.conns, func(i int, conn *client.Conn) error {
		switch {
		case isReference && i > 0, sequence && !l.db.IsHome(l.shards[i].GetName()): // only a copy
		case locks[i] != nil && !isKept(i):
			if err := l.logRows(ctx, conn, rowSource{l.db.DBName, t.into, sequence}, t.into); err != nil {
				return err
			}
			// This fails if the lock was lost with its session, and the rows are then logged again.
			return locks[i].ExecAll(ctx, "DO 0")
		case t.hasKeptRows(i):
			return l.logRows(ctx, conn, rowSource{l.holdingDatabase(), t.name, sequence}, t.into)
		}
		return nil
	}); err != nil {
		return err
	}
	return l.work.Point("logged a table")
}

// logEmpty gives the consumers an empty table. They have one of its name if any shard does.
func (l logging) logEmpty(ctx context.Context, t loggedTable) error {
	switch {
	case slices.Contains(t.liveTypes, "SEQUENCE"): // its next row replaces the old one
		return nil
	case cmp.Or(t.liveTypes...) != "" && !t.isLiveVersioned():
		return l.logStatement(ctx, "TRUNCATE", t.into)
	case t.KeptTable != nil:
		return l.logDefinition(ctx, t.KeptTable, t.into)
	}
	// A system-versioned table cannot be truncated, and the records of this one are gone.
	conn := l.conns[slices.Index(t.liveTypes, cmp.Or(t.liveTypes...))]
	text, err := tabledef.ReadDefinition(ctx, conn, l.db.DBName, t.into)
	if err != nil {
		return err
	}
	return l.logDefinition(ctx, &tabletv1.KeptTable{Name: &t.name, Definition: []byte(text)}, t.into)
}

// tableSettings is for the notes that change a table, whose children the consumers may have.
const tableSettings = "SET NAMES utf8mb4, sql_mode = 'ALLOW_INVALID_DATES', foreign_key_checks = 0"

func (l logging) logStatement(ctx context.Context, verb, table string) error {
	return l.logNote(ctx, table, tableSettings, ddlnote.Note{SQL: [][]byte{[]byte(verb + " " + value.Ident(table))}})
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
	if err := l.logNote(ctx, into, tableSettings, create); err != nil {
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
	l.work.Progress()
	if len(l.conns) == 1 {
		return execAll(ctx, l.conns[0], settings, note.Carrier(flavor.Sidecar))
	}
	encoded, err := json.Marshal(pendingNote{Settings: settings, Note: note})
	if err != nil {
		return err
	}
	if err := cmp.Or(l.work.Set(l.noteFact(), workflow.Data(encoded)), l.work.Save(ctx)); err != nil {
		return err
	}
	return l.finishNote(ctx)
}

// pendingNote is a note that some shards may lack. The merge would wait for them, and could then
// put the note after the rows of the next attempt. So that attempt first completes it.
type pendingNote struct {
	Settings string
	Note     ddlnote.Note
}

// noteFact names the fact that has the part's pendingNote as JSON.
func (l logging) noteFact() string { return "note " + l.holdingDatabase() }

// finishNote writes the pendingNote, if there is one. The merge knows a second copy by its ID.
func (l logging) finishNote(ctx context.Context) error {
	encoded, isPending := l.work.Facts().Data(l.noteFact())
	if !isPending {
		return nil
	}
	var pending pendingNote
	if err := json.Unmarshal(encoded, &pending); err != nil {
		return err
	}
	if err := fanout.All(fanout.Shards, l.conns, func(i int, conn *client.Conn) error {
		if i > 0 {
			if err := l.work.Point("logged a note on one shard"); err != nil {
				return err
			}
		}
		return execAll(ctx, conn, pending.Settings, pending.Note.Carrier(flavor.Sidecar))
	}); err != nil {
		return err
	}
	return cmp.Or(l.work.Set(l.noteFact(), nil), l.work.Save(ctx))
}

// rowSource is a table on one server whose rows do not change.
type rowSource struct {
	database, name string
	isSequence     bool
}

// rowSettings lets a session copy every value unchanged.
const rowSettings = "SET NAMES utf8mb4, character_set_results = NULL, foreign_key_checks = 0, " +
	"time_zone = '+00:00', sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"

// logRows logs the rows of a table as inserts into another.
func (l logging) logRows(ctx context.Context, conn *client.Conn, from rowSource, into string) error {
	kept := value.Ident(from.database) + "." + value.Ident(from.name)
	scratch := value.Ident(l.holdingDatabase()) + "." + scratchTable
	if err := execAll(ctx, conn, rowSettings, "DROP TABLE IF EXISTS "+scratch); err != nil {
		return err
	}
	subject := &ddlnote.Subject{Database: l.db.DBName, Table: into}
	if err := execAll(ctx, conn, unseen+"CREATE TABLE "+scratch+" LIKE "+kept); err != nil {
		return err
	}
	logWhole := func(rows string) error {
		insert := ddlnote.Note{Subject: subject}.On("INSERT INTO " + scratch + " " + rows)
		return execAll(ctx, conn, "BEGIN", insert, "COMMIT", "DROP TABLE "+scratch)
	}
	// An insert into a sequence replaces its only row.
	if from.isSequence {
		return logWhole("SELECT * FROM " + kept)
	}
	table, err := tabledef.LoadOne(ctx, conn, from.database, from.name)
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

	if err := l.eachChunk(ctx, conn, table, func(condition string) error {
		insert := fmt.Sprintf("INSERT INTO %s (%s) SELECT %[2]s FROM %s AS kept WHERE %s",
			scratch, list, kept, condition)
		return execAll(ctx, conn, "BEGIN", ddlnote.Note{Subject: subject}.On(insert), "DELETE FROM "+scratch, "COMMIT")
	}); err != nil {
		return err
	}
	return execAll(ctx, conn, "DROP TABLE "+scratch)
}

// eachChunk calls do with the condition for each range of a table, whose alias must be "kept".
func (l logging) eachChunk(ctx context.Context, conn *client.Conn, table *move.Table, do func(string) error) error {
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
		if err := do(table.RangeCondition("kept", next.Range)); err != nil {
			return err
		}
		l.work.Progress()
		scan.Observe(next, chunk.Result{Rows: next.Rows, Elapsed: time.Since(began)})
	}
	return nil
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
