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
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Streams write each target on its own. A unique value that passes from a row on one shard to a row
// on another can therefore be on both for a while, and a replica of the merged binlog would stop.
// This file gives consumers plain indexes in place of such keys while streams fill the tables.

// primaryStandIn returns the name of the plain index that replaces a table's primary key.
func primaryStandIn(d *ddl.Definition) string {
	name := reserved.HelperTablePrefix + "primary"
	// A table can still have the index that an earlier cancel has left.
	hasName := func(key *parse.IndexDef) bool { return strings.EqualFold(key.Name.Name, name) }
	for slices.ContainsFunc(parse.ElementsOf[*parse.IndexDef](d.Elements), hasName) {
		name += "_"
	}
	return name
}

// spanningKeys returns those unique keys of a table whose values can be on several shards.
func spanningKeys(d *ddl.Definition, sharding []string) []*parse.IndexDef {
	return slices.DeleteFunc(parse.ElementsOf[*parse.IndexDef](d.Elements), func(key *parse.IndexDef) bool {
		return !key.Unique() || decidesShard(d, key, sharding)
	})
}

// keysSQL returns the statements that take away and bring back some unique keys of a table. Both
// are "" if there are none. The plain indexes have the names of the keys, so that DDL from the
// source can still drop or rename them.
func keysSQL(d *ddl.Definition, keys []*parse.IndexDef, mariaDB bool) (relax, restore string) {
	var relaxing, restoring []string
	for _, key := range keys {
		name := value.Ident(key.Name.Name)
		drop := "DROP KEY " + name
		if key.Kind == "PRIMARY" {
			name = value.Ident(primaryStandIn(d))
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
	ends  []*reshardv1.MovementEnd
	moved []*reshardv1.MovedTable
	// relax and restore have the results of keysSQL by table name.
	relax, restore map[string]string
	// hasSpanningKeys is true for the names of the tables that have spanningKeys.
	hasSpanningKeys map[string]bool
	// isLogged is true if a merged binlog has the rows that streams write.
	isLogged bool
}

// filledScope selects the databases that forFilledTables visits.
type filledScope int

const (
	onlyLogged filledScope = iota // those with a merged binlog
	loggedOrNot
)

// forFilledTables calls f for each database with sharded tables on the targets of m, if m is a move
// of tables or an import. Clients do not see the copies that other movements leave, except for a
// materialized result, whose key includes its sharding columns.
func (j *Job) forFilledTables(
	ctx context.Context, m *reshardv1.Movement, scope filledScope, f func(filledTables) error,
) error {
	if !move.FillsLoggedTables(m) || len(m.GetTargets()) < 2 {
		return nil
	}
	keyspace, _, err := j.Topo.Keyspace(ctx, m.GetTargets()[0].GetKeyspace())
	if errors.Is(err, topo.ErrNotFound) { // a cancel must finish without it
		return nil
	}
	isLogged := keyspace.GetBinlog() != nil
	if err != nil || scope == onlyLogged && !isLogged {
		return err
	}
	for _, part := range move.Parts(m) {
		if len(part.GetTargets()) < 2 {
			continue
		}
		tables := filledTables{
			ends: part.GetTargets(), moved: part.GetTables(), relax: map[string]string{}, restore: map[string]string{},
			hasSpanningKeys: map[string]bool{}, isLogged: isLogged,
		}
		err := j.OnPrimary(ctx, tables.ends[0], func(_ *shards.Primary, conn *client.Conn) error {
			return tables.read(ctx, conn, tables.moved...)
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

func (t filledTables) read(ctx context.Context, conn *client.Conn, moved ...*reshardv1.MovedTable) error {
	for _, spec := range moved {
		name, sharding := spec.GetName(), spec.GetOnTargets().GetColumns()
		if len(sharding) == 0 {
			continue
		}
		shards.ReportProgress(ctx)
		d, err := readParsed(ctx, conn, t.ends[0].GetDatabase(), name)
		if errno.IsMissingTable(err) { // the adapter has yet to create it, or has dropped it
			continue
		}
		if err != nil {
			return err
		}
		keys := spanningKeys(d, sharding)
		t.hasSpanningKeys[name] = len(keys) > 0
		keys = slices.DeleteFunc(keys, func(key *parse.IndexDef) bool { return isNeededByServer(d, key) })
		t.relax[name], t.restore[name] = keysSQL(d, keys, conn.IsMariaDB())
	}
	return nil
}

func readParsed(ctx context.Context, conn *client.Conn, database, table string) (*ddl.Definition, error) {
	text, err := tabledef.ReadDefinition(ctx, conn, database, table)
	if err != nil {
		return nil, err
	}
	return ddl.ParseDefinition(text)
}

// relaxKeys must precede the first row that a stream of m writes into a table. It can be repeated.
func (j *Job) relaxKeys(ctx context.Context, m *reshardv1.Movement) error {
	return j.forFilledTables(ctx, m, onlyLogged, func(t filledTables) error {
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
	return j.forFilledTables(ctx, before, onlyLogged, func(t filledTables) error {
		id := j.NoteID("switched", m.GetGeneration(), t.ends[0].GetDatabase())
		return j.LogNote(ctx, t.ends, "", ddlnote.Note{ID: id, Keys: &ddlnote.Keys{SQL: t.restore}})
	})
}
