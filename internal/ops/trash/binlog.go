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
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	tableplacement "github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// A restore brings rows back with RENAME TABLE, which a consumer of a merged binlog cannot follow.
// So the tables are first written into the shards' binlogs: their definitions as notes, and their
// rows as inserts into a scratch table. No client can change the kept tables meanwhile. Each
// attempt starts by emptying the consumers' tables, so it can be repeated.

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

// logTables logs the tables that no earlier attempt has begun to move.
func (l logging) logTables(ctx context.Context) error {
	records := make([]*tabletv1.TrashRecord, len(l.conns))
	if err := fanout.All(fanout.Shards, l.conns, func(i int, conn *client.Conn) (err error) {
		records[i], err = l.readWholeRecord(ctx, conn)
		return err
	}); err != nil {
		return err
	}
	for i, name := range l.selected() {
		copies := make([]*tabletv1.KeptTable, len(records))
		var kept *tabletv1.KeptTable
		isMoving := false
		for shard, r := range records {
			at := slices.IndexFunc(r.GetTables(), func(t *tabletv1.KeptTable) bool { return t.GetName() == name })
			if at < 0 || r.Tables[at].Problem != nil {
				continue
			}
			copies[shard] = r.Tables[at]
			isMoving = isMoving || copies[shard].Destination != nil
			if kept == nil || !kept.GetHasRows() { // an empty copy can be out of date
				kept = copies[shard]
			}
		}
		if kept == nil || isMoving {
			continue
		}
		into := l.destinations()[i]
		if err := l.logDefinition(ctx, kept, into); err != nil {
			return err
		}
		if l.saved.Tables[name].Type == vschema.TypeReference {
			copies = copies[:1]
		}
		if err := fanout.All(fanout.Shards, copies, func(shard int, t *tabletv1.KeptTable) error {
			if !t.GetHasRows() {
				return nil
			}
			return l.logRows(ctx, l.conns[shard], name, into)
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
func (l logging) logRows(ctx context.Context, conn *client.Conn, name, into string) error {
	holding := trash.HoldingDatabase(l.first().GetId(), l.database())
	kept := value.Ident(holding) + "." + value.Ident(name)
	scratch := value.Ident(holding) + "." + scratchTable
	const settings = "SET NAMES utf8mb4, character_set_results = NULL, foreign_key_checks = 0, " +
		"sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"
	if err := execAll(ctx, conn, settings); err != nil {
		return err
	}
	subject := &ddlnote.Subject{Database: l.db.DBName, Table: into}
	tables, err := tabledef.Load(ctx, conn, holding, []string{name})
	// MariaDB's sequences and system-versioned tables have rows that no INSERT can repeat.
	if errors.Is(err, tabledef.ErrNoTable) || err == nil && tables[0].Definition.Versioned {
		note := ddlnote.Note{Scope: ddlnote.Alone, Subject: subject, Stop: into + " was restored from the trash"}
		return execAll(ctx, conn, note.Carrier(flavor.Sidecar))
	}
	if err != nil {
		return err
	}
	table := tables[0]
	var columns []string
	for _, i := range table.WritableColumns() {
		columns = append(columns, value.Ident(table.Columns[i].Name))
	}
	list := strings.Join(columns, ", ")
	err = execAll(ctx, conn, "DROP TABLE IF EXISTS "+scratch, "CREATE TABLE "+scratch+" LIKE "+kept)
	if err != nil {
		return err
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

// logRefusal stops the consumers, which have got rows that the keyspace will not have.
func (l logging) logRefusal(ctx context.Context) error {
	return l.logNote(ctx, "", "DO 0", ddlnote.Note{Stop: "the restore of " + l.first().GetId() + " has failed"})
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
