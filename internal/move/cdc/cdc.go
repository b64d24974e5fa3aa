// Package cdc converts the binlog of one server into change feed events. It filters rows by table,
// column and key range, and detects when another shard takes over from this one. A Snapshot
// interleaves the existing rows with those events.
//
// Package tailer reads the binlog, and package changefeed merges the feeds of a keyspace's shards.
package cdc

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// ErrFilter indicates that the request's filter cannot be applied to a table's rows.
var ErrFilter = errors.New("cannot serve the change feed as requested")

const (
	// valueOverheadBytes is the memory overhead of each value and of each row.
	valueOverheadBytes = 80
	// maxCachedViews limits the cache of table descriptions, which grows with each DDL statement.
	maxCachedViews = 10_000
)

// Changes holds the matching changes of one transaction.
type Changes struct {
	Rows []*changev1.Rows
	// Successor is the value for ReadChangesResponse.Successor. It is usually nil.
	Successor *changev1.ShardPosition
	// Marker is the value for ReadChangesResponse.Marker.
	Marker *changev1.Marker
	// Hidden is true if the transaction only copies rows between the shards of their database.
	Hidden bool
	// logged replaces Rows if the request has as_logged.
	logged loggedChanges
}

// Filter selects changes. Only MatchesStatement is safe for concurrent use.
type Filter struct {
	req      *changev1.ReadChangesRequest
	shard    string
	keyRange vindex.KeyRange
	describe func(database, table string) (*move.Table, error)
	views    map[*event.Table]*tableView
	scratch  [64]byte
}

// tableView describes how the rows of a table are presented.
type tableView struct {
	columns []*changev1.Column
	// positions holds the index of each column in a binlog row.
	positions []int
	// placement is nil unless rows are filtered by keyspace ID.
	placement *move.Placement
}

// NewFilter creates the filter for a request to a shard. describe returns the current definition of
// a table, or nil if it was dropped.
func NewFilter(
	req *changev1.ReadChangesRequest, shard string, describe func(database, table string) (*move.Table, error),
) (*Filter, error) {
	keys, err := vindex.ParseShardName(cmp.Or(req.GetKeyRange(), "-"))
	if err != nil {
		return nil, fmt.Errorf("%w: invalid key range: %w", ErrFilter, err)
	}
	views := map[*event.Table]*tableView{}
	return &Filter{req: req, shard: shard, keyRange: keys, describe: describe, views: views}, nil
}

// tableFilter reports whether the request includes a table, and returns the table's filter if it
// has one.
func (f *Filter) tableFilter(database, table string) (*changev1.TableFilter, bool) {
	isInternal := strings.HasPrefix(table, reserved.HelperTablePrefix) || reserved.IsIndexTable(table)
	if database != f.req.GetDatabase() || isInternal {
		return nil, false
	}
	for _, t := range f.req.GetTables() {
		if t.GetName() == table {
			return t, true
		}
	}
	return nil, f.req.GetAllTables()
}

// Decode implements tailer.Config.Decode. Its errors wrap ErrFilter, an event decoding error or an
// error from describe.
func (f *Filter) Decode(changes Changes, rows *event.Rows) (all Changes, size int, err error) {
	// Workflows tell feeds what they do through the rows of this table.
	isNote := rows.Change != event.Delete && rows.Table.Database+"."+rows.Table.Name == move.StreamTable
	if f.req.GetAsLogged() && !isNote {
		return f.keepLogged(changes, rows)
	}
	spec, wanted := f.tableFilter(rows.Table.Database, rows.Table.Name)
	if !wanted && !isNote {
		return changes, 0, nil
	}
	v, err := f.view(rows.Table, spec)
	if err != nil {
		return changes, 0, err
	}
	out := &changev1.Rows{Table: &rows.Table.Name, Columns: v.columns}
	for rows.Next() {
		c := &changev1.Change{}
		var before, after int
		if c.Before, before, err = f.row(v, rows.Before()); err != nil {
			return changes, 0, err
		}
		if c.After, after, err = f.row(v, rows.After()); err != nil {
			return changes, 0, err
		}
		// The row may be outside the key range, or the update may have changed only other columns.
		if !equalRows(c.GetBefore(), c.GetAfter()) {
			out.Changes, size = append(out.Changes, c), size+before+after
		}
	}
	switch {
	case len(out.Changes) == 0:
	case isNote:
		f.readNote(&changes, out)
	default:
		changes.Rows = append(changes.Rows, out)
	}
	return changes, size, rows.Err()
}

func equalRows(a, b *changev1.Row) bool {
	return (a == nil) == (b == nil) && slices.EqualFunc(a.GetValues(), b.GetValues(), func(x, y *changev1.Value) bool {
		return (x.Text == nil) == (y.Text == nil) && bytes.Equal(x.Text, y.Text)
	})
}

// readNote adds to changes what a row of move.StreamTable says. See move.FeedNote.
func (f *Filter) readNote(changes *Changes, rows *changev1.Rows) {
	change := rows.GetChanges()[0]
	row := map[string][]byte{}
	for i, c := range rows.GetColumns() {
		row[c.GetName()] = change.GetAfter().GetValues()[i].GetText()
	}
	var note move.FeedNote
	if json.Unmarshal(row["progress"], &note) != nil {
		return
	}
	marker := new(changev1.Marker)
	switch isInsert := change.GetBefore() == nil; {
	case !isInsert:
		changes.Hidden = changes.Hidden || note.Hidden
	// A reshard's cutover inserts the row of a reverse stream, which names the successor shard.
	case note.Since != 0:
		_, shard, _ := strings.Cut(string(row["id"]), "/")
		changes.Successor = &changev1.ShardPosition{Shard: &shard, Position: new(string(row["position"])),
			Since: &note.Since}
	case note.Marker != nil && proto.Unmarshal(note.Marker, marker) == nil:
		if f.req.GetAsLogged() || marker.GetDatabase() == f.req.GetDatabase() {
			changes.Marker = marker
		}
	}
}

// row converts a binlog row and returns its size in memory. It returns nil if r is nil or outside
// the key range.
func (f *Filter) row(v *tableView, r *event.Row) (out *changev1.Row, size int, err error) {
	if r == nil {
		return nil, 0, nil
	}
	if v.placement != nil {
		if id, ok, err := v.placement.KeyspaceIDFromEvent(r, f.scratch[:]); err != nil || !ok ||
			!f.keyRange.Contains(id) {
			return nil, 0, err
		}
	}
	out = &changev1.Row{Values: make([]*changev1.Value, len(v.positions))}
	size = valueOverheadBytes
	for i, at := range v.positions {
		val := &changev1.Value{}
		if !r.Has(at) {
			return nil, 0, fmt.Errorf("%w: column %s is missing from the binlog: binlog_row_image must be FULL",
				ErrFilter, v.columns[i].GetName())
		}
		if !r.IsNull(at) {
			// The empty slice keeps an empty string distinct from NULL, which is nil.
			if val.Text, err = r.AppendText([]byte{}, at); err != nil {
				return nil, 0, err
			}
		}
		out.Values[i], size = val, size+valueOverheadBytes+len(val.Text)
	}
	return out, size, nil
}

// view describes a table as it was when the row event was logged.
func (f *Filter) view(t *event.Table, spec *changev1.TableFilter) (*tableView, error) {
	if v, known := f.views[t]; known {
		return v, nil
	}
	current, err := f.describe(t.Database, t.Name)
	if err != nil {
		return nil, err
	}
	columns, positions, err := LoggedColumns(t, current)
	if err != nil {
		return nil, err
	}
	v := &tableView{}
	for i, c := range columns {
		if selects(spec, c.GetName()) {
			v.positions, v.columns = append(v.positions, positions[i]), append(v.columns, c)
		}
	}
	if spec.GetPlacement() != nil && !f.keyRange.IsComplete() {
		if v.placement, err = placement(t, spec); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrFilter, err)
		}
	}
	if len(f.views) > maxCachedViews {
		clear(f.views)
	}
	f.views[t] = v
	return v, nil
}

// LoggedColumns describes the columns of a table as the binlog has them, without those that a
// server keeps for itself. positions has the index of each in a binlog row. current is the table's
// present definition, or nil if it was dropped. The error wraps ErrFilter.
func LoggedColumns(t *event.Table, current *move.Table) (columns []*changev1.Column, positions []int, _ error) {
	if err := define(t, current); err != nil {
		return nil, nil, err
	}
	key := loggedKey(t, current)
	for at, c := range t.Columns {
		if !current.IsInternalColumn(c.Name) {
			columns = append(columns, loggedColumn(&c, key))
			positions = append(positions, at)
		}
	}
	return columns, positions, nil
}

// define adds column metadata to t from the current table definition, if that still matches.
// Otherwise the binlog itself must contain the column names.
func define(t *event.Table, current *move.Table) error {
	if current != nil && slices.EqualFunc(t.Columns[:min(len(t.Columns), len(current.Columns))],
		current.Columns, func(logged event.Column, defined move.Column) bool {
			return logged.Charset == "" || logged.Charset == cmp.Or(defined.Charset, "binary") ||
				logged.Kind() == value.KindJSON
		}) && current.Define(t) == nil {
		return nil
	}
	if !t.Defined() || t.Columns[0].Name == "" {
		return fmt.Errorf("%w: table %s was altered since the event was logged, and the binlog has no column "+
			"metadata; SET GLOBAL binlog_row_metadata = FULL and restart the feed without a cursor", ErrFilter, t.Name)
	}
	return nil
}

// vindexTypes maps value kinds to the column types that vindexes distinguish. Vindexes treat all
// other kinds as text.
var vindexTypes = map[value.Kind]string{
	value.KindInt: "bigint", value.KindUint: "bigint unsigned", value.KindYear: "year", value.KindDecimal: "decimal",
	value.KindFloat: "float", value.KindDouble: "double",
	value.KindBit: "bit", value.KindBytes: "blob", value.KindString: "text",
}

// placement returns the Placement of a table, based on the columns in the binlog.
func placement(t *event.Table, spec *changev1.TableFilter) (*move.Placement, error) {
	columns := make([]catalog.Column, len(t.Columns))
	for i, c := range t.Columns {
		columns[i] = catalog.Column{Name: c.Name, Type: catalog.ParseType(vindexTypes[c.Kind()], "")}
	}
	logged, err := move.NewTable(t.Database, &catalog.Table{Name: t.Name, Columns: columns})
	if err != nil {
		return nil, err
	}
	// The binlog has no collations, so the definition has no character sets. CheckStreamable needs
	// them. A column without one, such as a date, is formatted in ASCII.
	for i, c := range t.Columns {
		logged.Columns[i].Charset = cmp.Or(c.Charset, "ascii")
	}
	place, err := logged.PlacementFromProto(spec.GetPlacement())
	if err != nil {
		return nil, err
	}
	return place, place.CheckStreamable()
}

// isAccountStatement reports whether a statement manages accounts, and so may contain a password.
// Only its first words count, because a client can put any others into a comment or a string.
func isAccountStatement(text string, mode parse.Mode) bool {
	tokens := parse.Lexemes([]byte(text), mode)
	// In MariaDB's SET STATEMENT ... FOR, the statement follows the assignments.
	if tokens.Starts("SET", "STATEMENT") {
		tokens = tokens[slices.IndexFunc(tokens, func(t parse.Lexeme) bool { return t.Word == "FOR" })+1:]
	}
	changesUser := tokens.Starts("CREATE", "USER") ||
		tokens.Starts("CREATE", "OR", "REPLACE", "USER") ||
		tokens.Starts("ALTER", "USER")
	return changesUser || tokens.Is("GRANT", "REVOKE") || tokens.Starts("SET", "PASSWORD")
}

// MatchesStatement reports whether a binlog statement, run with the given default database, may
// have changed a requested table. Account management statements never match.
func (f *Filter) MatchesStatement(database, text string) bool {
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	if x, ok := parsed.(*parse.DDLStmt); ok {
		if x.Temporary || !slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb) {
			return false
		}
		return slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
			if x.Object == "DATABASE" {
				return t.Name.Name == f.req.GetDatabase()
			}
			_, wanted := f.tableFilter(cmp.Or(t.Schema.Name, database), t.Name.Name)
			return wanted && (x.Object == "TABLE" || x.Object == "INDEX")
		})
	}
	// Anything else is a write that was logged as text, or DDL that the parser does not know. To be
	// safe, it matches if it contains the right words.
	verbs := []string{"INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "TABLE"}
	if !slices.ContainsFunc(verbs, func(w string) bool { return move.Mentions(text, w) }) ||
		isAccountStatement(text, parse.Mode{}) || move.IsWriteBlockStatement(text) {
		return false
	}
	if database != f.req.GetDatabase() && !move.Mentions(text, f.req.GetDatabase()) {
		return false
	}
	return f.req.GetAllTables() || slices.ContainsFunc(f.req.GetTables(), func(t *changev1.TableFilter) bool {
		return move.Mentions(text, t.GetName())
	})
}
