package parse

import (
	"errors"
	"reflect"
	"testing"
)

// checkOrder fails unless each list of nodes in a tree is in source order and without overlaps.
func checkOrder(t *testing.T, src string, v reflect.Value) {
	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		if !v.IsNil() {
			checkOrder(t, src, v.Elem())
		}
	case reflect.Struct:
		for _, field := range v.Fields() {
			checkOrder(t, src, field)
		}
	case reflect.Slice:
		end := 0
		for i := range v.Len() {
			if n, ok := v.Index(i).Interface().(Node); ok {
				if n.Range().Start < end {
					t.Fatalf("%q: %T at %v starts before %d", src, n, n.Range(), end)
				}
				end = n.Range().End
			}
			checkOrder(t, src, v.Index(i))
		}
	}
}

// FuzzParseDDL checks the spans of DDL trees, and that ParseHeader agrees with Parse.
func FuzzParseDDL(f *testing.F) {
	for i, e := range append(corpus(f, false), corpus(f, true)...) {
		if ParseHeader([]byte(e.src), modeMySQL) != nil {
			f.Add(e.src, uint8(i))
		}
	}
	// Servers do not know this syntax, so the corpus cannot have it.
	f.Add("CREATE UNIQUE GLOBAL INDEX i ON t (a) COMMENT 'x'", uint8(0))
	f.Add("ALTER TABLE t ADD GLOBAL KEY (a), ADD CONSTRAINT c UNIQUE GLOBAL INDEX (b), ADD global INT", uint8(0))
	f.Add("CREATE TABLE t (global INT, GLOBAL INDEX global (global), UNIQUE global (global))", uint8(0))
	for _, c := range placementCases {
		f.Add(c.sql, uint8(0))
	}
	f.Fuzz(func(t *testing.T, src string, bits uint8) {
		mode := fuzzMode(bits)
		header := ParseHeader([]byte(src), mode)
		stmt, err := Parse([]byte(src), mode)
		if err != nil && (!errors.Is(err, ErrSyntax) || err.(*SyntaxError).Line == 0) {
			t.Fatalf("%q: the error has no position: %v", src, err)
		}
		x, ok := stmt.(*DDLStmt)
		if !ok {
			return
		}
		checkTree(t, []byte(src), mode, x)
		checkOrder(t, src, reflect.ValueOf(x))
		for _, e := range x.Exprs() {
			checkTree(t, []byte(src), mode, e)
		}
		for _, span := range x.Opaque {
			if span.Start == span.End {
				t.Fatalf("%q: empty opaque text at %d", src, span.Start)
			}
		}
		if header != nil && (header.Object != x.Object || header.Name != x.Name) && len(src) < maxHeaderTokens {
			t.Fatalf("%q: the header has %s %v, and the statement %s %v",
				src, header.Object, header.Name, x.Object, x.Name)
		}
	})
}

func TestCursor(t *testing.T) {
	src := []byte("IF f(a, b) = CASE WHEN new.then THEN 1 END /*!50100 THEN x, (y, z) */")
	c := Lexemes(src, Mode{})
	if c.Accept("IF", "NOT") || !c.Accept("IF") {
		t.Error("Accept must consume the whole sequence or nothing")
	}
	if got, want := c.Through("THEN").Text(src), "f(a, b) = CASE WHEN new.then THEN 1 END"; got != want {
		t.Errorf("Through: got %q, want %q", got, want)
	}
	items := c.Items()
	if len(items) != 2 || items[1].Group().Text(src) != "y, z" || !items[1].Empty() {
		t.Errorf("got the items %v", items)
	}
	if got := c.Within(Span{c[0].End, c[2].End}).Text(src); got != ", (" {
		t.Errorf("Within: got %q", got)
	}
}
