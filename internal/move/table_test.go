package move_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

func index(name string, parts ...string) catalog.Index {
	x := catalog.Index{Name: name, Unique: true}
	for _, p := range parts {
		column, cut := strings.CutSuffix(p, "(5)")
		part := catalog.IndexPart{Column: column}
		if cut {
			part.Prefix = 5
		}
		x.Parts = append(x.Parts, part)
	}
	return x
}

var columns = []catalog.Column{
	{Name: "id", Type: catalog.ParseType("bigint unsigned", "")},
	{Name: "word", Type: catalog.ParseType("varchar(20)", "latin1_bin")},
	{Name: "maybe", Type: catalog.ParseType("int", ""), Nullable: true},
	{Name: "size", Type: catalog.ParseType("enum('s','m')", "utf8mb4_bin")},
	{Name: "ratio", Type: catalog.ParseType("float", "")},
	{Name: "raw", Type: catalog.ParseType("varbinary(9)", "")},
	{Name: "at", Type: catalog.ParseType("datetime(3)", "")},
	{Name: "doc", Type: catalog.ParseType("json", ""), Nullable: true},
	{Name: "twice", Type: catalog.ParseType("int", ""), Generated: "id * 2"},
}

func table(t *testing.T, indexes ...catalog.Index) *move.Table {
	t.Helper()
	out, err := move.NewTable("shop", &catalog.Table{Name: "it`s", Columns: columns, Indexes: indexes})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestKeySelection checks that the primary key is preferred, followed by the shortest usable unique
// key.
func TestKeySelection(t *testing.T) {
	for _, c := range []struct {
		indexes []catalog.Index
		want    string
	}{
		{nil, ""},
		{[]catalog.Index{index("PRIMARY", "id")}, "id"},
		{[]catalog.Index{index("a", "word"), index("PRIMARY", "word", "id")}, "word id"},
		{[]catalog.Index{index("PRIMARY", "word", "id"), index("z", "id")}, "word id"},
		{[]catalog.Index{index("a", "word", "raw"), index("b", "ID"), index("c", "raw")}, "id"},
		{[]catalog.Index{
			index("null", "maybe"), index("cut", "word(5)"), index("inexact", "ratio"), index("unknown", "gone"),
		}, ""},
		{[]catalog.Index{{Name: "plain", Parts: []catalog.IndexPart{{Column: "id"}}}}, ""},
	} {
		got := table(t, c.indexes...)
		if key := strings.Join(got.KeyColumns(), " "); key != c.want || got.HasKey() != (c.want != "") {
			t.Errorf("%+v: key %q, want %q", c.indexes, key, c.want)
		}
	}
	if _, err := move.NewTable("shop", &catalog.Table{Name: "none"}); err == nil {
		t.Error("a table without columns was accepted")
	}
}

// TestStatements compares the statements with testdata/statements.golden. The end-to-end verify
// tests run them on real servers.
func TestStatements(t *testing.T) {
	var b strings.Builder
	add := func(title, statement string) { b.WriteString("-- " + title + "\n" + statement + ";\n") }
	for _, s := range move.SessionSQL() {
		add("session", s)
	}
	mixed := table(t, index("PRIMARY", "word", "size", "raw", "at"))
	from := mixed.KeyOf([][]byte{[]byte("it's"), []byte("2"), {0, 255}, []byte("2026-01-02 03:04:05.678"), nil})
	add("next, from the beginning", mixed.NthKeySQL(move.Range{}, 100))
	add("next", mixed.NthKeySQL(move.Range{After: from}, 1))
	add("sum", mixed.ChecksumSQL(move.Range{After: from, Upto: from}, move.FoldNumber, move.KeyRangeCheck{}))
	add("sum of bytes", mixed.ChecksumSQL(move.Range{}, move.FoldBytes, move.KeyRangeCheck{}))
	add("sum of CRCs", mixed.ChecksumSQL(move.Range{}, move.FoldCRC, move.KeyRangeCheck{}))
	add("rows", mixed.RowDigestsSQL(move.Range{Upto: from}))
	add("sum without a key", table(t).ChecksumSQL(move.Range{}, move.FoldBytes, move.KeyRangeCheck{}))
	v, err := vindex.New("xxhash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := mixed.Placement(v, []string{"word"})
	if err != nil {
		t.Fatal(err)
	}
	add("placement", p.ValuesSQL(move.Range{After: from}))
	golden.Check(t, "testdata/statements.golden", b.String())
}

// TestPlacement checks that keyspace IDs are computed from row values and that invalid sharding
// columns are rejected.
func TestPlacement(t *testing.T) {
	tbl := table(t, index("PRIMARY", "id"))
	hash, err := vindex.New("hash", "v", nil, vindex.Options{})
	if err != nil {
		t.Fatal(err)
	}
	p, err := tbl.Placement(hash, []string{"id"})
	if err != nil {
		t.Fatal(err)
	}
	id, ok, err := p.KeyspaceID([][]byte{[]byte("7"), []byte("1")}, make([]byte, 16))
	want, err2 := hash.(vindex.Functional).Map(vindex.Value{Kind: vindex.Uint, Raw: []byte("1")}, make([]byte, 16))
	if err != nil || err2 != nil || !ok || !slices.Equal(id, want.ID) {
		t.Errorf("%x (%v, %v), want %x (%v)", id, ok, err, want.ID, err2)
	}
	if id, _, err := p.KeyspaceID([][]byte{[]byte("7"), nil}, nil); !slices.Equal(id, make([]byte, 8)) || err != nil {
		t.Errorf("NULL has keyspace ID %x (%v), want 0", id, err)
	}
	if _, err := tbl.Placement(hash, []string{"gone"}); err == nil {
		t.Error("an unknown column was accepted")
	}
	if _, err := tbl.Placement(hash, []string{"id", "word"}); err == nil {
		t.Error("two columns were accepted for a single-column vindex")
	}
}

// TestKeyDigest checks that the digest changes with the key definition and not with other columns.
func TestKeyDigest(t *testing.T) {
	key := index("PRIMARY", "id", "size")
	with := func(at int, kind string) *move.Table {
		altered := slices.Clone(columns)
		altered[at].Type = catalog.ParseType(kind, "")
		out, err := move.NewTable("shop", &catalog.Table{
			Name:    "other",
			Columns: altered,
			Indexes: []catalog.Index{key},
		})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	was, descending := table(t, key).KeyDigest(), index("PRIMARY", "id", "size")
	descending.Parts[1].Descending = true
	for name, now := range map[string]*move.Table{
		"no key": table(t), "a shorter key": table(t, index("PRIMARY", "id")),
		"columns swapped":   table(t, index("PRIMARY", "size", "id")),
		"another direction": table(t, descending), "members swapped": with(3, "enum('m','s')"),
	} {
		if now.KeyDigest() == was {
			t.Errorf("%s: key digest did not change", name)
		}
	}
	if with(2, "bigint").KeyDigest() != was {
		t.Error("a non-key column changed the key digest")
	}
}

func TestKeyPrintable(t *testing.T) {
	if got := (move.Key{"_latin1'\xe9\t'", "'é'"}).Printable().Quote(rowdata.Show); got != `_latin1'\xE9\x09', 'é'` {
		t.Errorf("got %q", got)
	}
	if got := (move.Key{"1", strings.Repeat("é", 500), "2"}).Printable().Quote(rowdata.Show); got != "1, "+
		strings.Repeat("é", 38)+"..."+
		strings.Repeat("é", 38)+", 2" {
		t.Errorf("long key: got %q", got)
	}
}
