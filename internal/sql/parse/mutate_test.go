package parse

import (
	"database/sql"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// fragments contains the text of corpus nodes, grouped by the kind of node that they can replace.
type fragments struct{ exprs, tables, queries []string }

func collect(t *testing.T, mode Mode) (list []entry, f fragments) {
	list = corpus(t, mode.MariaDB)
	for _, e := range list {
		stmt, err := Parse([]byte(e.src), mode)
		if err != nil {
			t.Fatal(err)
		}
		Walk(stmt, func(n Node) bool {
			text := string(n.Range().Text([]byte(e.src)))
			switch n.(type) {
			case Expr:
				f.exprs = append(f.exprs, text)
			case TableExpr:
				f.tables = append(f.tables, text)
			case Query:
				f.queries = append(f.queries, text)
			}
			return true
		})
	}
	return list, f
}

// mutate splices a fragment of another statement into src, or deletes, duplicates or replaces a
// token.
func mutate(rng *rand.Rand, src string, mode Mode, f fragments) string {
	pick := func(list []string) string { return list[rng.IntN(len(list))] }
	if rng.IntN(3) > 0 {
		var spots []Node
		if stmt, err := Parse([]byte(src), mode); err == nil {
			Walk(stmt, func(n Node) bool {
				switch n.(type) {
				case Expr, TableExpr, Query:
					spots = append(spots, n)
				}
				return true
			})
		}
		if len(spots) == 0 {
			return src
		}
		n := spots[rng.IntN(len(spots))]
		var e Edits
		switch n.(type) {
		case Expr:
			e.Replace(n.Range(), pick(f.exprs))
		case TableExpr:
			e.Replace(n.Range(), pick(f.tables))
		default:
			e.Replace(n.Range(), pick(f.queries))
		}
		return string(e.Apply(nil, []byte(src)))
	}
	l := lexer{src: []byte(src), mode: mode}
	var spans []Span
	for t, ok := l.next(); ok && t.kind != kindEOF; t, ok = l.next() {
		spans = append(spans, t.span())
	}
	if len(spans) < 2 {
		return src
	}
	at := spans[rng.IntN(len(spans))]
	var e Edits
	switch rng.IntN(3) {
	case 0:
		e.Replace(at, "")
	case 1:
		e.Insert(at.Start, string(spans[rng.IntN(len(spans))].Text([]byte(src)))+" ")
	case 2:
		e.Replace(at, pick(f.exprs))
	}
	return string(e.Apply(nil, []byte(src)))
}

// acceptsMutations checks that Parse accepts every randomly mutated statement that the server
// accepts.
func acceptsMutations(t *testing.T, conn *sql.Conn, mode Mode) {
	const count = 4000
	rng := testenv.Rand(t)
	list, f := collect(t, mode)
	valid := 0
	for range count {
		src := mutate(rng, list[rng.IntN(len(list))].src, mode, f)
		if strings.HasPrefix(src, "set statement") {
			continue // MariaDB 10.11 crashes on PREPARE if such a value names a column
		}
		_, err := Parse([]byte(src), mode)
		if !parses(t, conn, src) {
			continue
		}
		valid++
		if err != nil {
			t.Errorf("%s\n%v", src, err)
		}
	}
	t.Logf("%d of %d statements are valid", valid, count)
	if valid < count/10 {
		t.Errorf("only %d of %d statements are valid", valid, count)
	}
}

// parses reports whether the server accepts the syntax of src, even if the objects that it names do
// not exist.
func parses(t *testing.T, conn *sql.Conn, src string) bool {
	t.Helper()
	stmt, err := conn.PrepareContext(t.Context(), src)
	if err == nil {
		stmt.Close()
		return true
	}
	var e *mysql.MySQLError
	if !errors.As(err, &e) {
		t.Fatalf("%s: %v", src, err)
	}
	switch e.Number {
	case 1146, 1049: // unknown table or database; raised only after parsing succeeds
		return true
	}
	return false
}
