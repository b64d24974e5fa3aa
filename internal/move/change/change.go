// Package change makes of a server's replication stream what the change feed gives to programs: the rows of some tables, in some columns, of a key range, and the news that
// another shard serves in this one's place.
//
// It reads no stream (move/feed does) and knows of one server only: reshard/changes makes one feed of a keyspace's shards.
package change

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/gate"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// ErrFilter says that what was asked for can't be said of a table's rows.
var ErrFilter = errors.New("the changes can't be given as they were asked for")

const (
	// valueBytes is what a value takes in memory besides its text, and a row besides its values.
	valueBytes = 80
	// mostViews bounds how many descriptions of tables are remembered: they change with each DDL.
	mostViews = 10_000
)

// Kept is what is kept of a transaction.
type Kept struct {
	Rows []*changev1.Rows
	// Successor is that of ReadChangesResponse; mostly nil.
	Successor *changev1.ShardPosition
}

// Filter picks changes. It is for one goroutine at a time, but for Concerns.
type Filter struct {
	want     *changev1.ReadChangesRequest
	keys     vindex.KeyRange
	describe func(database, table string) (*move.Table, error)
	views    map[*event.Table]*view
	scratch  [64]byte
}

// view is how the rows of a table are given.
type view struct {
	columns []*changev1.Column
	// places are those of the columns in a row.
	places []int
	// place is nil unless rows are picked by their keyspace ids.
	place *move.Placement
}

// NewFilter makes the filter for a request. describe says how a table is now; nil if it is no more.
func NewFilter(want *changev1.ReadChangesRequest, describe func(database, table string) (*move.Table, error)) (*Filter, error) {
	keys, err := vindex.ParseShardName(cmp.Or(want.GetKeyRange(), "-"))
	if err != nil {
		return nil, fmt.Errorf("%w: the key range: %w", ErrFilter, err)
	}
	return &Filter{want: want, keys: keys, describe: describe, views: map[*event.Table]*view{}}, nil
}

// wanted says whether a table's changes are, and how.
func (f *Filter) wanted(database, table string) (*changev1.TableFilter, bool) {
	if database != f.want.GetDatabase() {
		return nil, false
	}
	for _, t := range f.want.GetTables() {
		if t.GetName() == table {
			return t, true
		}
	}
	return nil, f.want.GetAllTables()
}

// Keep is for feed.Config. Errors wrap ErrFilter, or those of the events or of describe.
func (f *Filter) Keep(kept Kept, rows *event.Rows) (all Kept, size int, err error) {
	streams := rows.Change == event.Insert && rows.Table.Database+"."+rows.Table.Name == move.StreamTable
	how, wanted := f.wanted(rows.Table.Database, rows.Table.Name)
	if !wanted && !streams {
		return kept, 0, nil
	}
	v, err := f.view(rows.Table, how)
	if err != nil {
		return kept, 0, err
	}
	out := &changev1.Rows{Table: &rows.Table.Name, Columns: v.columns}
	for rows.Next() {
		c := &changev1.Change{}
		var before, after int
		if c.Before, before, err = f.row(v, rows.Before()); err != nil {
			return kept, 0, err
		}
		if c.After, after, err = f.row(v, rows.After()); err != nil {
			return kept, 0, err
		}
		if !same(c.GetBefore(), c.GetAfter()) {
			out.Changes, size = append(out.Changes, c), size+before+after
		}
	}
	switch {
	case len(out.Changes) == 0:
	case streams:
		kept.Successor = successor(out)
	default:
		kept.Rows = append(kept.Rows, out)
	}
	return kept, size, rows.Err()
}

func same(a, b *changev1.Row) bool {
	return (a == nil) == (b == nil) && slices.EqualFunc(a.GetValues(), b.GetValues(), func(x, y *changev1.Value) bool {
		return (x.Text == nil) == (y.Text == nil) && bytes.Equal(x.Text, y.Text)
	})
}

// successor reads the new row of a stream into this shard: see copy.Succeeds.
func successor(rows *changev1.Rows) *changev1.ShardPosition {
	row := map[string]string{}
	for i, c := range rows.GetColumns() {
		row[c.GetName()] = string(rows.GetChanges()[0].GetAfter().GetValues()[i].GetText())
	}
	var progress struct{ Since int64 }
	if json.Unmarshal([]byte(row["progress"]), &progress) != nil || progress.Since == 0 {
		return nil
	}
	_, shard, _ := strings.Cut(row["id"], "/")
	position := row["position"]
	return &changev1.ShardPosition{Shard: &shard, Position: &position, Since: &progress.Since}
}

// row is a row as it is given, and its size in memory; nil if there is none, or it is outside of the key range.
func (f *Filter) row(v *view, r *event.Row) (out *changev1.Row, size int, err error) {
	if r == nil {
		return nil, 0, nil
	}
	if v.place != nil {
		if id, ok, err := v.place.IDOf(r, f.scratch[:]); err != nil || !ok || !f.keys.Contains(id) {
			return nil, 0, err
		}
	}
	out, size = &changev1.Row{Values: make([]*changev1.Value, len(v.places))}, valueBytes
	for i, at := range v.places {
		val := &changev1.Value{}
		if !r.Has(at) {
			return nil, 0, fmt.Errorf("%w: the log lacks column %s: binlog_row_image must be FULL", ErrFilter, v.columns[i].GetName())
		}
		if !r.IsNull(at) {
			if val.Text, err = r.AppendText([]byte{}, at); err != nil {
				return nil, 0, err
			}
		}
		out.Values[i], size = val, size+valueBytes+len(val.Text)
	}
	return out, size, nil
}

// view describes a table as it was when its rows changed.
func (f *Filter) view(t *event.Table, how *changev1.TableFilter) (*view, error) {
	if v, known := f.views[t]; known {
		return v, nil
	}
	now, err := f.describe(t.Database, t.Name)
	if err != nil {
		return nil, err
	}
	if err := define(t, now); err != nil {
		return nil, err
	}
	v := &view{}
	for at, c := range t.Columns {
		if now.Internal(c.Name) {
			continue
		}
		if len(how.GetColumns()) == 0 || slices.ContainsFunc(how.GetColumns(), func(name string) bool { return strings.EqualFold(name, c.Name) }) {
			v.places, v.columns = append(v.places, at), append(v.columns, column(&c))
		}
	}
	if how.GetPlacement() != nil && !f.keys.Whole() {
		if v.place, err = placement(t, how); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrFilter, err)
		}
	}
	if len(f.views) > mostViews {
		clear(f.views)
	}
	f.views[t] = v
	return v, nil
}

// define adds to a table what its definition says, if that is still the one. Else the log itself must name the columns.
func define(t *event.Table, now *move.Table) error {
	if now != nil && slices.EqualFunc(t.Columns[:min(len(t.Columns), len(now.Columns))], now.Columns, func(was event.Column, is move.Column) bool {
		return was.Charset == "" || was.Charset == cmp.Or(is.Charset, "binary") || was.Kind() == value.KindJSON
	}) && now.Define(t) == nil {
		return nil
	}
	if !t.Defined() || t.Columns[0].Name == "" {
		return fmt.Errorf("%w: table %s was altered since, and the log does not describe it: begin anew without a cursor, and SET GLOBAL binlog_row_metadata = FULL", ErrFilter, t.Name)
	}
	return nil
}

func column(c *event.Column) *changev1.Column {
	name, charset := c.Name, c.Charset
	switch c.Kind() {
	case value.KindBit, value.KindBytes, value.KindGeometry, value.KindVector:
		charset = "binary"
	case value.KindString, value.KindEnum, value.KindSet:
	default:
		charset = ""
	}
	if charset == "" {
		return &changev1.Column{Name: &name}
	}
	return &changev1.Column{Name: &name, Charset: &charset}
}

// types are those that vindexes tell apart, by the kinds of values; all others are text to them.
var types = map[value.Kind]string{
	value.KindInt: "bigint", value.KindUint: "bigint unsigned", value.KindYear: "year", value.KindDecimal: "decimal", value.KindFloat: "float", value.KindDouble: "double",
	value.KindBit: "bit", value.KindBytes: "blob", value.KindString: "text",
}

// placement says where the rows of a table belong, by the columns that the log has.
func placement(t *event.Table, how *changev1.TableFilter) (*move.Placement, error) {
	columns := make([]move.Column, len(t.Columns))
	for i, c := range t.Columns {
		columns[i] = move.Column{Name: c.Name, Type: types[c.Kind()], Charset: cmp.Or(c.Charset, "ascii")}
	}
	was, err := move.NewTable(t.Database, t.Name, columns, nil)
	if err != nil {
		return nil, err
	}
	place, err := was.Placed(how.GetPlacement())
	if err != nil {
		return nil, err
	}
	return place, place.Followable()
}

// aboutAccounts finds statements that may have a password in them, also behind comments.
var aboutAccounts = regexp.MustCompile(`(?is)^(\s|/\*.*?\*/|(#|-- )[^\n]*\n)*(GRANT|REVOKE|SET\s+PASSWORD)\b|\bIDENTIFIED\s+(BY|WITH|VIA)\b`)

// Concerns says whether a statement of the log, run with a default database, may have changed a table that is wanted. What is about accounts never does.
func (f *Filter) Concerns(database, text string) bool {
	parsed, _ := parse.Parse([]byte(text), parse.Mode{})
	if x, ok := parsed.(*parse.DDLStmt); ok {
		return !x.Temporary && slices.Contains([]string{"CREATE", "ALTER", "DROP", "RENAME", "TRUNCATE"}, x.Verb) && slices.ContainsFunc(x.Tables, func(t parse.TableName) bool {
			_, wanted := f.wanted(cmp.Or(t.Schema.Name, database), t.Name.Name)
			return wanted && (x.Object == "TABLE" || x.Object == "INDEX") || x.Object == "DATABASE" && t.Name.Name == f.want.GetDatabase()
		})
	}
	verbs := []string{"INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "TABLE"}
	if !slices.ContainsFunc(verbs, func(w string) bool { return move.Mentions(text, w) }) || aboutAccounts.MatchString(text) || gate.IsOwn(text) {
		return false
	}
	return (database == f.want.GetDatabase() || move.Mentions(text, f.want.GetDatabase())) &&
		(f.want.GetAllTables() || slices.ContainsFunc(f.want.GetTables(), func(t *changev1.TableFilter) bool { return move.Mentions(text, t.GetName()) }))
}
