package movement

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Streams write each target on its own. A unique value that passes from a row on one shard to a row
// on another can therefore be on both for a while, and a replica of the merged binlog would stop.
// This file gives consumers plain indexes in place of such keys while streams fill the tables.

// primaryStandIn is the name of the plain index that replaces a primary key.
const primaryStandIn = reserved.HelperTablePrefix + "primary"

// keysSQL returns the statements that take away and bring back those unique keys of a table whose
// values can be on several shards. Both are "" if it has none. The plain indexes have the names of
// the keys, so that DDL from the source can still drop or rename them.
func keysSQL(d *ddl.Definition, sharding []string, mariaDB bool) (relax, restore string) {
	var relaxing, restoring []string
	for _, key := range parse.ElementsOf[*parse.IndexDef](d.Elements) {
		if !key.Unique() || decidesShard(d, key, sharding) || isNeededByServer(d, key) {
			continue
		}
		name := value.Ident(key.Name.Name)
		drop := "DROP KEY " + name
		if key.Kind == "PRIMARY" {
			name = value.Ident(primaryStandIn)
			drop = "DROP PRIMARY KEY"
		}
		parts := d.Text[key.PartsSpan.Start:key.PartsSpan.End]
		// MariaDB has no plain form of such a key, but shortens an index of one column to fit.
		isHashed := mariaDB && strings.EqualFold(key.Options.Value("USING"), "HASH")
		if isHashed || key.Parts[len(key.Parts)-1].WithoutOverlaps {
			parts = "(" + d.Text[key.Parts[0].Start:key.Parts[0].End] + ")"
		}
		relaxing = append(relaxing, drop, "ADD KEY "+name+" "+parts)
		restoring = append(restoring, "DROP KEY "+name, "ADD "+d.Through(key))
	}
	if len(relaxing) == 0 {
		return "", ""
	}
	alter := "ALTER TABLE " + value.Ident(d.Name.Name.Name) + " "
	return alter + strings.Join(relaxing, ", "), alter + strings.Join(restoring, ", ")
}

// decidesShard reports whether rows with equal values in a key are known to be on the same shard.
func decidesShard(d *ddl.Definition, key *parse.IndexDef, sharding []string) bool {
	for _, c := range parse.ElementsOf[*parse.ColumnDef](d.Elements) {
		isColumn := func(name string) bool { return strings.EqualFold(name, c.Name.Name) }
		isInKey := slices.ContainsFunc(key.Parts, func(p parse.KeyPart) bool {
			return p.Prefix == 0 && isColumn(p.Column.Name)
		})
		// A vindex may separate strings that the collation takes for equal.
		isText := strings.HasSuffix(c.Type.Name, "CHAR") || strings.HasSuffix(c.Type.Name, "TEXT")
		if slices.ContainsFunc(sharding, isColumn) && (!isInKey || isText) {
			return false
		}
	}
	return true
}

// isNeededByServer reports whether a replica would refuse to drop a key, because a full-text index
// or PARTITION BY KEY () uses it.
func isNeededByServer(d *ddl.Definition, key *parse.IndexDef) bool {
	partitioning := parse.Lexemes([]byte(d.Text[len(d.WithoutPartitioning()):]), parse.Mode{Version: parse.AnyVersion})
	for i := range partitioning {
		if partitioning[i:].Starts("(", ")") && key == parse.ElementsOf[*parse.IndexDef](d.Elements)[0] {
			return true
		}
	}
	return key.Name.Name == "FTS_DOC_ID_INDEX"
}

// NoteID returns a ddlnote.Note.ID that is the same in each attempt with the same parts. A later
// workflow with the same name gets another.
func (j *Job) NoteID(parts ...any) string {
	return fmt.Sprintf("%.12x", sha256.Sum256(fmt.Appendln(nil, j.ID, j.CreatedAt.UnixNano(), parts)))
}

// LogNote writes a note about a table, or about the database if table is "", into the binlogs of
// ends. These must be all shards of the database. Its SQL is for a session that creates tables.
func (j *Job) LogNote(ctx context.Context, ends []*reshardv1.MovementEnd, table string, note ddlnote.Note) error {
	note.Scope = ddlnote.ScopeOf(len(ends))
	note.Subject = &ddlnote.Subject{Database: ends[0].GetDatabase(), Table: table}
	note.Database = move.DatabaseOf(ends[0])
	note.TimeZone = "+00:00"
	// The account of streams may not run ddlnote.Note.Carrier.
	carrier := note.On(marker.RelatedComment + "note */ DROP TRIGGER IF EXISTS " + flavor.Sidecar + "._pelorus_note")
	return cmp.Or(shards.ForEach(ctx, len(ends), func(at int) error {
		return j.OnPrimary(ctx, ends[at], func(p *shards.Primary, conn *client.Conn) error {
			err := prepareForDDL(ctx, conn, ends[at].GetDatabase())
			if err == nil {
				_, err = conn.Exec(ctx, carrier)
			}
			if err != nil {
				return fmt.Errorf("write a note for the merged binlog on %s: %w", p.Path(), err)
			}
			return nil
		})
	})...)
}

// filledTables are the sharded tables of one database that streams fill.
type filledTables struct {
	ends []*reshardv1.MovementEnd
	// relax and restore have the results of keysSQL by table name.
	relax, restore map[string]string
}

// forFilledTables calls f for each database with sharded tables on the targets of m, if a merged
// binlog has the rows that streams write there.
func (j *Job) forFilledTables(ctx context.Context, m *reshardv1.Movement, f func(filledTables) error) error {
	if !move.FillsLoggedTables(m) || len(m.GetTargets()) < 2 {
		return nil
	}
	keyspace, _, err := j.Topo.Keyspace(ctx, m.GetTargets()[0].GetKeyspace())
	if errors.Is(err, topo.ErrNotFound) { // a cancel must finish without it
		return nil
	}
	if err != nil || keyspace.GetBinlog() == nil {
		return err
	}
	for _, part := range move.Parts(m) {
		if len(part.GetTargets()) < 2 {
			continue
		}
		tables := filledTables{ends: part.GetTargets(), relax: map[string]string{}, restore: map[string]string{}}
		err := j.OnPrimary(ctx, tables.ends[0], func(_ *shards.Primary, conn *client.Conn) error {
			return tables.read(ctx, conn, part.GetTables())
		})
		if err == nil && len(tables.relax) > 0 {
			err = f(tables)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (t filledTables) read(ctx context.Context, conn *client.Conn, moved []*reshardv1.MovedTable) error {
	for _, spec := range moved {
		name, sharding := spec.GetName(), spec.GetOnTargets().GetColumns()
		if len(sharding) == 0 {
			continue
		}
		shards.ReportProgress(ctx)
		text, err := tabledef.ReadDefinition(ctx, conn, t.ends[0].GetDatabase(), name)
		if errno.IsMissingTable(err) { // the adapter has yet to create it, or has dropped it
			continue
		}
		if err != nil {
			return err
		}
		d, err := ddl.ParseDefinition(text)
		if err != nil {
			return err
		}
		t.relax[name], t.restore[name] = keysSQL(d, sharding, conn.IsMariaDB())
	}
	return nil
}

// relaxKeys must precede the first row that a stream of m writes into a table. It can be repeated.
func (j *Job) relaxKeys(ctx context.Context, m *reshardv1.Movement) error {
	return j.forFilledTables(ctx, m, func(t filledTables) error {
		// The log does not wait for the other shards, so an attempt may end halfway.
		note := ddlnote.Note{ID: rand.Text(), Keys: &ddlnote.Keys{Relaxed: true, SQL: t.relax}}
		return j.LogNote(ctx, t.ends, "", note)
	})
}

// relaxKeysBeforeStart is relaxKeys for a step that starts the streams.
func (j *Job) relaxKeysBeforeStart(ctx context.Context, w *run.Work) error {
	m, _, err := j.Movement(ctx)
	if m == nil || err != nil || w.Dry() {
		return err
	}
	return j.relaxKeys(shards.WithProgress(ctx, w.Progress), m)
}

// restoreKeysAfterSwitch gives consumers the keys of the tables that have begun to serve, which are
// on the sources of m. The cutover's claim must still keep DDL away from them.
func (j *Job) restoreKeysAfterSwitch(ctx context.Context, m *reshardv1.Movement) error {
	before := proto.CloneOf(m)
	move.Reverse(before)
	return j.forFilledTables(ctx, before, func(t filledTables) error {
		id := j.NoteID("switched", m.GetGeneration(), t.ends[0].GetDatabase())
		return j.LogNote(ctx, t.ends, "", ddlnote.Note{ID: id, Keys: &ddlnote.Keys{SQL: t.restore}})
	})
}

// keptKeysError returns the error of a step that cannot give consumers the keys of what, which
// names kept tables. It returns nil if the step must go on without them.
func keptKeysError(what string, cause error, isCancel, force bool) error {
	_, isUnreachable := errors.AsType[*unreachableError](cause)
	isTooLarge := errcode.Has(cause, errcode.Unsupported)
	isAboutRows := errcode.Has(cause, errcode.CrossShardDuplicate) || isTooLarge
	switch {
	// A cancel can neither be refused nor delete kept rows, and no replica can have both those rows
	// and a key that they violate.
	case isCancel && isAboutRows, isTooLarge && force:
		return nil
	case force && (isCancel || isUnreachable), errcode.Has(cause, errcode.RecordMissing):
		return nil
	case isTooLarge:
		return run.Permanent(errcode.New(errcode.RefusedByState, describeLostKeys(what, cause)+
			"; do not keep the tables, or add --force-unreachable and reload the replicas from a dump"))
	case isAboutRows: // the rollback starts the streams again, which resolves duplicates
		return run.Permanent(errcode.New(errcode.RefusedByState, describeLostKeys(what, cause)+
			"; repeat the command when the streams have caught up, or do not keep the tables"))
	case isCancel:
		return fmt.Errorf("give replicas of the merged binlog the unique keys of %s: %w; the step will be retried, "+
			"or repeat the command with --force-unreachable to leave them without", what, cause)
	}
	return cause
}

// describeLostKeys omits the value of a duplicate, since its result is stored in the workflow.
func describeLostKeys(what string, cause error) string {
	text := cause.Error()
	if errcode.Has(cause, errcode.CrossShardDuplicate) {
		text = "its shards have duplicates"
	} else if errcode.Has(cause, errcode.Unsupported) {
		text = "it has too many rows for a search for duplicates"
	}
	return "replicas of the merged binlog cannot get the unique keys of " + what + ": " + text
}

// restoreKeysOfKept gives consumers the keys of the targets' tables, which stay after their streams
// have stopped. See keptKeysError for failures.
func (j *Job) restoreKeysOfKept(ctx context.Context, w *run.Work) error {
	m, revision, err := j.Movement(ctx)
	if m == nil || err != nil || w.Dry() {
		return err
	}
	force, err := j.Force(w)
	if err != nil {
		return err
	}
	var stepErr error
	giveUp := func(what string, cause error) error {
		if stepErr = keptKeysError(what, cause, j.Completing == nil, force); stepErr == nil {
			w.Warn(describeLostKeys(what, cause) + "; unless you drop the data, reload them from a dump")
		}
		return stepErr
	}
	ctx = shards.WithProgress(ctx, w.Progress)
	err = j.forFilledTables(ctx, m, func(t filledTables) error {
		for name, sql := range t.restore {
			if sql == "" {
				continue
			}
			// Each target has stopped at its own position, perhaps with a value on two shards.
			err := j.checkUnique(ctx, t.ends, name)
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if err == nil {
				continue
			}
			if err := giveUp("table "+name, err); err != nil {
				return err
			}
			// The log must still forget the table, since a later dump has its keys.
			t.restore[name] = ""
		}
		// Stopping the streams has changed the revision, so a second operation has another.
		id := j.NoteID("kept", revision, t.ends[0].GetDatabase())
		return j.LogNote(ctx, t.ends, "", ddlnote.Note{ID: id, Keys: &ddlnote.Keys{SQL: t.restore}})
	})
	if err != nil && ctx.Err() == nil && stepErr == nil {
		return giveUp("the kept tables", err)
	}
	return err
}

// checkUnique is constraint.CheckUnique for a table on some shards.
func (j *Job) checkUnique(ctx context.Context, ends []*reshardv1.MovementEnd, table string) error {
	query := func(database, sql string) (map[string][]string, error) {
		values := make([][]string, len(ends))
		errs := shards.ForEach(ctx, len(ends), func(at int) error {
			return j.OnPrimary(ctx, ends[at], func(_ *shards.Primary, conn *client.Conn) error {
				if err := conn.InitDB(ctx, database); err != nil {
					return err
				}
				// A view that took the table's place would run its code with this account.
				hold := move.HoldTablesSQL(value.Ident(table))
				if err := conn.ExecAll(ctx, "BEGIN", hold); err != nil {
					return err
				}
				return conn.EachRow(ctx, sql, func(row []string) { values[at] = append(values[at], row[0]) })
			})
		})
		byShard := map[string][]string{}
		for at, e := range ends {
			byShard[e.GetShard()] = values[at]
		}
		return byShard, cmp.Or(errs...)
	}
	return j.OnPrimary(ctx, ends[0], func(_ *shards.Primary, conn *client.Conn) error {
		t, err := tabledef.LoadOne(ctx, conn, ends[0].GetDatabase(), table)
		if err != nil {
			return err
		}
		return constraint.CheckUnique(t.Database, t.Definition, ddl.ModeOf("", conn.ServerVersion()), query)
	})
}
