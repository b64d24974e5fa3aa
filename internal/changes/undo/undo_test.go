package undo

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/undo/label"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// image encodes a row whose values are the letters of text.
func image(text string) (encoded []byte) {
	for _, letter := range []byte(text) {
		encoded = rowimage.Append(encoded, rowimage.Value{Text: []byte{letter}})
	}
	return encoded
}

func letters(encoded []byte) (text string) {
	values, _ := rowimage.Decode(nil, encoded)
	for _, v := range values {
		text += string(v.Text)
	}
	return text
}

// A row is a key and a value, a change is BEFORE>AFTER, and "|" ends a shard's part. A change that
// starts with "=" is the net change of a cascade.
func TestNetChanges(t *testing.T) {
	for _, tt := range []struct {
		name, changes, want string
		keyless             bool
	}{
		{name: "updates add up", changes: "1a>1b 1b>1c", want: "1a>1c"},
		{name: "no net change", changes: "1a>1b 1b>1a >2a 2a>"},
		{name: "deleted and inserted again", changes: "1a> >1b", want: "1a>1b"},
		{name: "a new key", changes: "1a>2a 2a>2b", want: "1a> >2b"},
		{name: "shifted keys", changes: "2b>3b 1a>2a", want: "2b>2a >3b 1a>"},
		{name: "half on each shard", changes: ">1b | 1a>", want: "1a>1b"},
		{name: "a cascade before a logged change", changes: "1b>1c =1a>1c", want: "1a>1c"},
		{name: "a cascade after a logged change", changes: "1a>1b =1a>", want: "1a>"},
		{name: "a cascade to a new key", changes: "2a>2b =1a> =>2b", want: ">2b 1a>"},
		{name: "a reference table", changes: "1a>1b 2a> | 1a>1b 2a>", want: "1a>1b 2a>"},
		{name: "a reference table without a key", keyless: true, changes: "1a> 1a> | 1a> 1a>", want: "1a> 1a>"},
		{name: "copies", keyless: true, changes: "1a> 1a> >1a 1a>1b", want: "1a> 1a> >1b"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			columns := []*changev1.Column{{Name: new("id"), Key: new(!tt.keyless)}, {Name: new("v")}}
			table := NewTable(columns, nil)
			for change := range strings.FieldsSeq(tt.changes + " |") {
				if change == "|" {
					if err := table.EndPart(); err != nil {
						t.Fatal(err)
					}
					continue
				}
				change, net := strings.CutPrefix(change, "=")
				before, after, _ := strings.Cut(change, ">")
				pair := &undov1.ImagePair{Before: image(before), After: image(after)}
				err := table.Add(&undov1.Images{Columns: columns, Net: &net, Rows: []*undov1.ImagePair{pair}})
				if err != nil {
					t.Fatal(err)
				}
			}
			var got []string
			for _, c := range table.Changes {
				got = append(got, letters(c.Before)+">"+letters(c.After))
			}
			if !slices.Equal(got, strings.Fields(tt.want)) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestDescribe(t *testing.T) {
	part := func(peer, statement string, labeled bool) *undov1.Part {
		p := &undov1.Part{Peers: []string{peer}, Statements: []*undov1.Statement{{Labeled: &labeled, Text: &statement}}}
		for _, table := range []string{"orders", "country", "by_email"} {
			count := &undov1.TableCount{Database: new("shop"), Table: &table, Deleted: new(uint64(3))}
			p.Tables = append(p.Tables, count)
		}
		return p
	}
	parts := Parts{"shop/-80": part("shop/80-", "replayed", false)}
	if got := parts.Missing(); !slices.Equal(got, []string{"shop/80-"}) {
		t.Errorf("missing: %v", got)
	}
	parts["shop/80-"] = part("shop/-80", "original", true)
	got := parts.Describe(func(_, table string) Role {
		return map[string]Role{"country": Replicated, "by_email": Derived}[table]
	})
	text := fmt.Sprint(got.GetStatements(), parts.Missing())
	for _, c := range got.GetTables() {
		text += fmt.Sprint(" ", c.GetTable(), "=", Rows(c))
	}
	if want := "[original] [] orders=6 country=3"; text != want {
		t.Errorf("got %s, want %s", text, want)
	}
}

func FuzzParseID(f *testing.F) {
	f.Add(ID{Database: "a.b-c", Time: time.Unix(1798650000, 0), Key: Key("x")}.String())
	f.Add("drop-3f9a1c07be52")
	f.Fuzz(func(t *testing.T, text string) {
		id, err := ParseID(text)
		if err != nil {
			return
		}
		if again, err := ParseID(id.String()); err != nil || again != id {
			t.Errorf("%q is %v, and then %v: %v", text, id, again, err)
		}
	})
}

func FuzzLabel(f *testing.F) {
	f.Add("DELETE FROM t", "a */ b", "DELETE FROM t")
	f.Add("DELETE FROM t WHERE id IN (1)\n/* pelorus root */", "", "DELETE FROM t LIMIT 1")
	f.Fuzz(func(t *testing.T, sql, user, original string) {
		author := label.Author{User: user, Key: marker.KeyOf("secret")}
		keys := marker.Keys{author.Key}
		if _, labeled := label.Parse(keys, []byte(sql)); labeled {
			t.Errorf("a client's text %q has a label", sql)
		}
		logged := author.Append(nil, []byte(sql), []byte("5f.1"), []byte(original))
		got, labeled := label.Parse(keys, parse.AsLogged(logged, author.Mode))
		isWellFormed := parse.Tokenizes([]byte(sql), author.Mode) && parse.Tokenizes(logged, author.Mode)
		isOriginal := sql == original || strings.HasPrefix(original, string(got.Statement))
		if isRight := labeled && got.User == user && isOriginal; isWellFormed && !isRight {
			t.Errorf("%q gives %q, %t", logged, got, labeled)
		}
		if strings.Count(string(logged), "*/") != strings.Count(sql, "*/")+1 {
			t.Errorf("the label of %q ends early", logged)
		}
	})
}

func FuzzRowImage(f *testing.F) {
	f.Add(rowimage.Append(image("ab"), rowimage.Value{Text: []byte{}, Literal: []byte("x")}))
	f.Add([]byte{0, 1})
	f.Fuzz(func(t *testing.T, encoded []byte) {
		values, err := rowimage.Decode(nil, encoded)
		if err != nil {
			return
		}
		var again []byte
		for _, v := range values {
			again = rowimage.Append(again, v)
		}
		decoded, err := rowimage.Decode(nil, again)
		if err != nil || !slices.EqualFunc(decoded, values, rowimage.Value.Equal) {
			t.Errorf("%x changes when it is encoded again: %v", encoded, err)
		}
	})
}
