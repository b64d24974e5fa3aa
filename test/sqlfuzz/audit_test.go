package sqlfuzz

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/shardkey"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/test/sqlfuzz/script"
)

type table struct {
	*vschema.Table
	names   []string
	types   []catalog.Type
	query   string // reads all values without rounding
	auto    bool
	lookup  bool // a vindex maintains it, so it is empty on the reference server
	written bool // it may have rows
}

func (c *cluster) rows(s server, sql string) [][]client.Value {
	_, rows, err := s.conn.QueryAll(c.t.Context(), sql)
	must(c.t, err)
	return rows
}

// vschemas compiles the current vschemas.
func (c *cluster) vschemas() *vschema.Cluster {
	vs, errs := vschema.NewCluster(c.inputs(), "", 1)
	must(c.t, errors.Join(errs...))
	return vs
}

// auditMove checks that a statement has given its table the placement that it names, and the rows
// their shards.
func (c *cluster) auditMove(st script.Statement) *difference {
	vs := c.vschemas()
	for _, t := range c.tables {
		var err error
		t.Table, err = vs.FindTable(t.Database.Name, "", t.Name)
		must(c.t, err)
		clause := "NONE"
		if t.Reference {
			clause = "REFERENCE"
		} else if cv := t.Primary(); cv != nil {
			clause = "(" + strings.Join(cv.Columns, ", ") + ")"
		}
		isMoved := strings.HasPrefix(st.SQL, "ALTER TABLE "+t.Name+" ")
		if isMoved && !strings.Contains(st.SQL, script.Placement+clause) {
			return &difference{"placement", fmt.Sprintf("table %s has SHARD BY %s", t, clause)}
		}
	}
	return c.audit()
}

func (c *cluster) describeTables() {
	vs := c.vschemas()
	var err error
	lookups := map[string]bool{}
	for _, keyspace := range []string{script.Sharded, script.Unsharded} {
		for _, name := range c.rows(c.reference, "SHOW FULL TABLES FROM "+keyspace+" WHERE Table_type = 'BASE TABLE'") {
			t := &table{}
			t.Table, err = vs.FindTable(keyspace, "", name[0].String())
			must(c.t, err)
			var items []string
			for _, col := range c.rows(c.reference, "SHOW FULL COLUMNS FROM "+t.String()) {
				item, typ := col[0].String(), catalog.ParseType(col[1].String(), col[2].String())
				t.names, t.types, t.auto = append(t.names, item), append(t.types, typ), t.auto ||
					col[6].String() == "auto_increment"
				if typ.Base == "float" {
					item += " + 0e0"
				}
				items = append(items, item)
			}
			for _, cv := range t.Owned() {
				lookups[cv.Lookup.String()] = true
			}
			t.query, c.tables = "SELECT "+strings.Join(items, ", ")+" FROM "+t.String(), append(c.tables, t)
		}
	}
	for _, t := range c.tables {
		t.lookup, t.written = lookups[t.String()], lookups[t.String()]
	}
}

// keyspaceID maps a stored row, without the conversions by which a gateway predicts its key.
func (c *cluster) keyspaceID(t *table, row []client.Value) []byte {
	cv := t.Primary()
	if cv == nil {
		return t.Pinned
	}
	var types []catalog.Type
	var values []vindex.Value
	for _, name := range cv.Columns {
		i := slices.Index(t.names, name)
		v := vindex.Value{Kind: vindex.Text, Raw: row[i]}
		if row[i].IsNull() {
			v.Kind = vindex.Null
		} else if strings.HasSuffix(t.types[i].Base, "int") && !t.types[i].Unsigned {
			v.Kind = vindex.Int
		}
		types, values = append(types, t.types[i]), append(values, v)
	}
	var d vindex.Dest
	var err error
	switch v := shardkey.ForRows(cv.Vindex, types).(type) {
	case vindex.MultiColumn:
		d, err = v.MapMulti(values, nil)
	case vindex.Functional:
		d, err = v.Map(values[0], nil)
	}
	must(c.t, err)
	return d.ID
}

// audit reads the shards directly. Each must have exactly its share of the reference server's rows,
// and of the lookup rows that follow from them.
func (c *cluster) audit() *difference {
	expected := map[string][][]client.Value{}
	for _, t := range c.tables {
		if t.written && !t.lookup {
			expected[t.String()] = c.rows(c.reference, t.query)
		}
		for _, cv := range t.Owned() {
			for _, row := range expected[t.String()] {
				var entry []client.Value
				for _, name := range cv.Columns {
					entry = append(entry, row[slices.Index(t.names, name)])
				}
				if !slices.ContainsFunc(entry, client.Value.IsNull) {
					id := append(client.Value{}, c.keyspaceID(t, row)...)
					expected[cv.Lookup.String()] = append(expected[cv.Lookup.String()], append(entry, id))
				}
			}
		}
	}
	for _, t := range c.tables {
		var want, got []string
		for i, s := range c.serversOf(t.Database.Name) {
			shard := t.Database.Shards[i]
			for _, row := range expected[t.String()] {
				if t.Reference || shard.Range.Contains(c.keyspaceID(t, row)) {
					want = append(want, shard.Name+": "+formatRow(client.Raw(row)))
				}
			}
			for _, row := range c.rows(s, t.query) {
				got = append(got, shard.Name+": "+formatRow(client.Raw(row)))
			}
		}
		if detail := compareBags(want, got); detail != "" {
			return &difference{"placement", fmt.Sprintf("table %s\n%s", t, detail)}
		}
	}
	return nil
}
