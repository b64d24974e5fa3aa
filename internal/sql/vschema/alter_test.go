package vschema

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/testenv/golden"
)

func TestParseAlter(t *testing.T) {
	tests := []struct {
		sql  string
		want Alter
	}{
		{"alter vschema add table t", Alter{Op: AddTable, Table: "t"}},
		{"ALTER VSCHEMA ADD TABLE ks.`my``t` ;", Alter{Op: AddTable, Database: "ks", Table: "my`t"}},
		{"alter /* x */ vschema drop table t -- gone", Alter{Op: DropTable, Table: "t"}},
		{"alter vschema add sequence main.s", Alter{Op: AddSequence, Database: "main", Table: "s"}},
		{"alter vschema drop sequence s", Alter{Op: DropSequence, Table: "s"}},
		{"alter vschema create vindex h using HASH", Alter{Op: CreateVindex, Vindex: "h", Define: true, Type: "hash"}},
		{"alter vschema create vindex ks.l using lookup with owner=`t`, table=main.l, from='a,b', to=k, " +
			"ignore_nulls=true",
			Alter{Op: CreateVindex, Database: "ks", Vindex: "l", Define: true, Type: "lookup", Owner: "t",
				Params: map[string]string{"table": "main.l", "from": "a,b", "to": "k", "ignore_nulls": "true"}}},
		{"alter vschema drop vindex ks.h", Alter{Op: DropVindex, Database: "ks", Vindex: "h"}},
		{"alter vschema on t add vindex h (id)", Alter{
			Op: AddTableVindex, Table: "t", Vindex: "h", Columns: []string{"id"},
		}},
		{`alter vschema on ks.t add vindex r(region, id) using region_experimental with region_bytes="1"`,
			Alter{
				Op: AddTableVindex, Database: "ks", Table: "t", Vindex: "r",
				Columns: []string{"region", "id"}, Define: true,
				Type: "region_experimental", Params: map[string]string{"region_bytes": "1"},
			}},
		{"alter vschema on t drop vindex h", Alter{Op: DropTableVindex, Table: "t", Vindex: "h"}},
		{"alter vschema on t add auto_increment id using main.s",
			Alter{Op: AddAutoIncrement, Table: "t", Column: "id", Sequence: "main.s"}},
		{"alter vschema on t drop auto_increment", Alter{Op: DropAutoIncrement, Table: "t"}},
		{`alter vschema create vindex m using numeric_static_map with json='{"1": 2, "it\'s": "a''b"}'`,
			Alter{
				Op: CreateVindex, Vindex: "m", Define: true, Type: "numeric_static_map",
				Params: map[string]string{"json": `{"1": 2, "it's": "a'b"}`},
			}},
	}
	for _, test := range tests {
		got, err := ParseAlter(test.sql)
		if err != nil || !reflect.DeepEqual(got, test.want) {
			t.Errorf("%s:\n got %+v, %v\nwant %+v", test.sql, got, err, test.want)
		}
	}
}

func TestParseAlterErrors(t *testing.T) {
	for sql, want := range map[string]string{
		"":                                                "want ALTER at the end",
		"alter table t":                                   `want VSCHEMA at "table"`,
		"alter vschema":                                   "want ADD, DROP, CREATE or ON at the end",
		"alter vschema add vindex v":                      `want TABLE at "vindex"`,
		"alter vschema add table":                         "want a name at the end",
		"alter vschema add table t u":                     `want the end of the statement at "u"`,
		"alter vschema add table 't'":                     `want a name at "t"`,
		"alter vschema add table `t":                      "a quote or comment is not closed",
		"alter vschema /* add":                            "a quote or comment is not closed",
		"alter vschema create vindex v":                   "want USING at the end",
		"alter vschema on t add vindex v()":               `want a column at ")"`,
		"alter vschema on t add vindex v":                 "want ( at the end",
		"alter vschema create vindex v using hash with a": "want = at the end",
		"alter vschema create vindex v using hash with a=1, a=2": "parameter a " +
			"is duplicated",
		"alter vschema create vindex v using hash with owner=a, OWNER=b": "parameter owner " +
			"is duplicated",
		"alter vschema on t add auto_increment id":           "want USING at the end",
		"alter vschema add table ``":                         "a name is empty",
		"alter vschema add table " + strings.Repeat("x", 65): "more than 64 characters",
		"alter vschema add table \xff":                       "not valid UTF-8",
		"alter vschema create vindex v using hash with a='" + strings.Repeat("x",
			maxAlter): "at most 1048576 are accepted",
	} {
		if _, err := ParseAlter(sql); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q: %v, want an error with %q", sql, err, want)
		}
	}
}

// TestAlterScript runs the statements of each testdata/*.alter file in order. In the file, each
// statement is followed by the resulting document or error. Use -rewrite to regenerate the files.
func TestAlterScript(t *testing.T) {
	files, err := filepath.Glob("testdata/*.alter")
	if err != nil || len(files) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, file := range files {
		want, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var got strings.Builder
		doc := ""
		for line := range strings.Lines(string(want)) {
			sql, isStatement := strings.CutPrefix(line, "> ")
			if !isStatement {
				continue
			}
			fmt.Fprintf(&got, "> %s", sql)
			alter, err := ParseAlter(sql)
			if err != nil {
				t.Fatalf("%s: %s: %v", file, sql, err)
			}
			after, err := Apply(doc, alter)
			if err != nil {
				fmt.Fprintf(&got, "error: %v\n\n", err)
				continue
			}
			doc = after
			got.WriteString(doc + "\n")
		}
		golden.Check(t, file, got.String())
	}
}

// FuzzParseAlter checks that ParseAlter and Apply never panic, and that the resulting documents
// round-trip.
func FuzzParseAlter(f *testing.F) {
	for _, sql := range []string{
		"alter vschema add table t",
		"alter vschema create vindex l using lookup with owner=t, table=main.l, from='a,b'",
		"alter vschema on ks.t add vindex r(region, id) using region_experimental with region_bytes=\"1\"",
		"alter vschema on t drop auto_increment; -- x", "alter vschema on `a``b` add auto_increment c using d.e",
	} {
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		a, err := ParseAlter(sql)
		if err != nil {
			return
		}
		for _, doc := range []string{shopJSON, "", mainJSON} {
			after, err := Apply(doc, a)
			if err != nil {
				continue
			}
			again, err := Parse(after)
			if err != nil || again.Encode() != after {
				t.Errorf("%q leaves a document that does not read back: %v\n%s", sql, err, after)
			}
		}
	})
}
