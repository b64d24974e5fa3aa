package placement

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/catalogtest"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// cluster runs DDL on predicted schemas. Its keyspace shop has two shards and these databases:
//
//	shop        spread, with the vschema that the test supplies
//	auto        spread, with SHARDING = AUTO
//	one, near   compact, with the same home
//	far         compact, with another home
//
// The keyspace main is unsharded.
type cluster struct {
	constraint.Schema
	session Statement
}

func newCluster(tb testing.TB, version, shop string) *cluster {
	tb.Helper()
	shards := []string{"-80", "80-"}
	inputs := map[string]vschema.Input{
		"main": {Shards: []string{"-"}},
		"shop": {Shards: shards, JSON: shop},
		"auto": {Keyspace: "shop", Shards: shards, Home: []byte{1}, AutoShard: true, JSON: `{"sharded": true}`},
		"one":  {Keyspace: "shop", Shards: shards, Home: []byte{2}},
		"near": {Keyspace: "shop", Shards: shards, Home: []byte{2}},
		"far":  {Keyspace: "shop", Shards: shards, Home: []byte{0x90}},
	}
	vschemas, problems := vschema.NewCluster(inputs, "", 0)
	if problems != nil {
		tb.Fatal(problems)
	}
	var databases []*catalog.Database
	for name := range inputs {
		databases = append(databases, catalog.Merge(name, catalogtest.Shard(version, name)))
	}
	c := &cluster{session: Statement{Database: "shop"}}
	c.Schema = constraint.Schema{
		VSchema: vschemas, Catalog: catalog.New(0, databases...), Mode: constraint.ModeOf(databases[0]),
	}
	c.session.ShowCreate = func(_, table string) (string, error) {
		return "CREATE TABLE `" + table + "` (\n  `id` int,\n  KEY `k` (`id`),\n" +
			"  CONSTRAINT `k` FOREIGN KEY (`id`) REFERENCES `p` (`id`),\n" +
			"  CONSTRAINT `c` CHECK (`id` > 0)\n) ENGINE=InnoDB AUTO_INCREMENT=7", nil
	}
	return c
}

func noRows(string, string) (map[string][]string, error) { return nil, nil }

// run plans and checks a statement, and applies its change. It also accepts USE, and "checks on" or
// "checks off" for foreign_key_checks.
func (c *cluster) run(sql string) (*Change, error) {
	if name, ok := strings.CutPrefix(sql, "USE "); ok {
		c.session.Database = name
		return &Change{}, nil
	}
	if state, ok := strings.CutPrefix(sql, "checks "); ok {
		c.session.NoKeyChecks = state == "off"
		return &Change{}, nil
	}
	st := c.session
	st.SQL = []byte(sql)
	stmt, err := parse.Parse(st.SQL, c.Mode)
	if st.Tree = ddl.Of(stmt); st.Tree == nil {
		return nil, cmp.Or(err, errors.New("not DDL"))
	}
	change, err := Plan(c.Schema, st)
	if err == nil {
		err = change.CheckOnceInert(noRows)
	}
	if err != nil {
		return nil, err
	}
	c.Schema = change.After
	if named := st.databases(); len(change.databases) == 0 && len(named) > 0 && c.Catalog.Database(named[0]) != nil {
		draft := ddl.NewDraft(c.Catalog.Database(named[0]), c.Mode)
		draft.Apply(st.SQL, st.Tree)
		c.Catalog = catalog.New(0, append(c.Catalog.Databases(), catalog.Merge(named[0], &draft.Shard))...)
	}
	return change, nil
}

// describe returns the outcome of a statement and all entries on one line.
func (c *cluster) describe(change *Change, err error) string {
	if server, ok := errors.AsType[*wire.MySQLError](err); ok {
		return fmt.Sprintf("error %d (%s) %s", server.Errno, server.State, server.Message)
	}
	if err != nil {
		return "error " + err.Error()
	}
	parts := []string{"sql: " + string(change.SQL) + ";"}
	for _, conversion := range change.Conversions {
		parts = append(parts, "then: "+conversion.SQL+";")
	}
	for _, key := range change.Validate {
		parts = append(parts, "validate "+key.Name)
	}
	for _, name := range slices.Sorted(maps.Keys(change.Documents)) {
		parts = append(parts, "stores "+name)
	}
	for _, name := range change.Spread {
		parts = append(parts, "spreads "+name)
	}
	if len(change.Inert) > 0 {
		parts = append(parts, fmt.Sprint("inert ", change.Inert))
	}
	if tables := c.NeedlesslyInert("shop"); len(tables) > 0 {
		parts = append(parts, fmt.Sprint("returns ", tables))
	}
	for _, warning := range change.Warnings {
		parts = append(parts, warning.Error())
	}
	if change.Detour != nil {
		parts = append(parts, "detour: "+change.Detour.Back.SQL()+";")
	}
	for _, step := range change.Followups {
		parts = append(parts, "followup: "+step.SQL()+";")
	}
	for _, m := range change.Moves {
		parts = append(parts, fmt.Sprint("moves ", m.From.Placement(), " to ", m.To.Placement()))
	}
	parts = append(parts, map[vindex.DestKind]string{
		vindex.DestNone: "rows: none", vindex.DestID: "rows: one", vindex.DestRange: "rows: all",
	}[change.Rows.Kind])
	for _, db := range c.VSchema.Databases() {
		for _, name := range slices.Sorted(maps.Keys(db.Document().Tables)) {
			parts = append(parts, describeEntry(db.Table(name)))
		}
	}
	text := strings.Join(strings.Fields(strings.ReplaceAll(strings.Join(parts, " "), "`", "")), " ")
	return strings.NewReplacer(" )", ")", " ,", ",", " ;", ";").Replace(text)
}

// describeEntry returns, for example, "[shop.c hash(id) c_ibfk_1(p_id)>shop.p(id)]".
func describeEntry(t *vschema.Table) string {
	parts := []string{t.String()}
	if t.Reference {
		parts = append(parts, "reference")
	}
	for _, cv := range t.ColumnVindexes {
		parts = append(parts, cv.Vindex.Type()+"("+strings.Join(cv.Columns, ",")+")")
		if lookup, ok := cv.Vindex.(vindex.Lookup); ok {
			parts = append(parts, fmt.Sprint("in ", cv.Lookup, lookup.Table().FromColumns, " owned=", cv.Owned))
		}
	}
	if auto := t.AutoIncrement; auto != nil {
		parts = append(parts, auto.Column+" from "+auto.Sequence.String())
	}
	for _, k := range t.ForeignKeys {
		parts = append(parts, fmt.Sprintf("%s(%s)>%s(%s)",
			k.Name, strings.Join(k.Columns, ","), k.Parent, strings.Join(k.ParentColumns, ",")))
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// script is a sequence of statements, one on each line. After "=>" come parts of the outcome,
// separated by "&&". A part that starts with "!" must be absent. A statement must succeed unless
// its first part starts with "error".
type script struct{ name, vschema, lines string }

func runScripts(t *testing.T, version string, scripts []script) {
	for _, s := range scripts {
		t.Run(s.name, func(t *testing.T) {
			c := newCluster(t, version, s.vschema)
			for line := range strings.Lines(strings.TrimSpace(s.lines)) {
				sql, want, _ := strings.Cut(strings.TrimSpace(line), " => ")
				got := c.describe(c.run(sql))
				ok := strings.HasPrefix(got, "error") == strings.HasPrefix(want, "error")
				for part := range strings.SplitSeq(want, " && ") {
					text, isAbsent := strings.CutPrefix(part, "!")
					ok = ok && strings.Contains(got, text) != isAbsent
				}
				if !ok {
					t.Errorf("%s\n got: %s\nwant: %s", sql, got, want)
				}
			}
		})
	}
}
