package debezium

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
)

func TestValues(t *testing.T) {
	for _, c := range [][4]string{ // type, character set, text, JSON
		{"integer", "", "007", "7"}, {"integer", "", "18446744073709551615", "18446744073709551615"},
		{"double", "", "1e300", "1e+300"},
		{"decimal", "", "1.27", `"fw=="`}, {"decimal", "", "1.28", `"AIA="`}, {"decimal", "", "-1.28", `"gA=="`},
		{"decimal", "", "-1.29", `"/38="`}, {"decimal", "", "0.00", `"AA=="`},
		{"decimal", "", "11111111111111111111", `"AJoymK+1rHHH"`},
		{"date", "", "1969-12-31", "-1"}, {"date", "", "0000-00-00", "0"},
		{"datetime", "", "2018-06-20 06:37:03", "1529476623000"},
		{"datetime", "", "2018-06-20 06:37:03.0001", "1529476623000100"},
		{"timestamp", "", "2018-06-20 13:37:03", `"2018-06-20T13:37:03Z"`},
		{"timestamp", "", "2018-06-20 13:37:03.50", `"2018-06-20T13:37:03.50Z"`},
		{"time", "", "-838:00:01.5", "-3016801500000"},
		{"bit(1)", "binary", "\x01", "true"}, {"bit(9)", "binary", "\x01\x02", `"AgE="`},
		{"binary", "binary", "", `""`}, {"text", "latin1", "\x80\xe9", `"€é"`}, {"text", "ucs2", "\x00a", `"a"`},
		{"text", "cp850", "\x82", `"é"`}, {"text", "sjis", "\x82\xa0", `"あ"`},
		{"vector", "binary", "\x00\x00\x80\x3f", "[1]"},
		{"geometry", "binary", "\xe6\x10\x00\x00\x01\x07\x00\x00\x00", `{"srid":4326,"wkb":"AQcAAAA="}`},
	} {
		v, err := new(Encoder).value(&changev1.Column{Type: &c[0], Charset: &c[1]}, append([]byte{}, c[2]...))
		if got, _ := json.Marshal(v); err != nil || string(got) != c[3] {
			t.Errorf("%q: got %s, %v", c, got, err)
		}
	}
}

func TestMessages(t *testing.T) {
	row := func(values ...string) *changev1.Row {
		r := new(changev1.Row)
		for _, v := range values {
			r.Values = append(r.Values, &changev1.Value{Text: []byte(v)})
		}
		return r
	}
	integer := new("integer")
	rows := &changev1.Rows{Table: new("a b"), Columns: []*changev1.Column{
		{Name: new("id"), Type: integer, Key: new(true)}, {Name: new("s"), Type: integer, Sharding: new(true)},
		{Name: new("n"), Type: integer},
	}, Changes: []*changev1.Change{
		{After: row("1", "2", "0")}, {Before: row("1", "2", "0"), After: row("1", "2", "1")},
		{Before: row("1", "2", "1"), After: row("1", "3", "1")},
	}}
	e := Encoder{Prefix: "p", Keyspace: "k"}
	txn := &changev1.Transaction{Rows: []*changev1.Rows{rows}, Statements: []string{"TRUNCATE t", "DROP TABLE t"}}
	messages, err := e.Encode("-80", txn, time.Time{})
	var got []string
	for _, m := range messages {
		op := fmt.Sprintf("%T", m.Value)
		if envelope, ok := m.Value.(*Envelope); ok {
			op = envelope.Op
		}
		got = append(got, fmt.Sprint(m.Topic, " ", m.Key, " ", op))
	}
	if want := "p.k.t map[] t, p map[databaseName:k] *debezium.SchemaChange, p.k.a_b map[id:1 s:2] c, " +
		"p.k.a_b map[id:1 s:2] u, p.k.a_b map[id:1 s:2] d, p.k.a_b map[id:1 s:2] <nil>, " +
		"p.k.a_b map[id:1 s:3] c"; err != nil || strings.Join(got, ", ") != want {
		t.Errorf("got %q, %v", got, err)
	}
	rows.Columns[0].Type = nil
	if _, err := e.Encode("-80", txn, time.Time{}); err == nil {
		t.Error("a column of unknown type was accepted")
	}
}

func FuzzValue(f *testing.F) {
	f.Add("decimal", "", []byte("-1.5"))
	f.Fuzz(func(t *testing.T, kind, charset string, raw []byte) {
		_, _ = new(Encoder).value(&changev1.Column{Type: &kind, Charset: &charset}, raw) // it must not panic
	})
}
