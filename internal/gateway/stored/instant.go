package stored

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// A local time occurs twice when daylight saving time ends, and a server reads a literal as the
// earlier instant. This file keeps a TIMESTAMP with the later one from moving.

func errRepeatedHour() error {
	return refuse("a TIMESTAMP in the hour that repeats when the session's time zone ends summer time")
}

func isTimestamp(t *catalog.Type) bool { return t != nil && t.Base == "timestamp" }

func (d datum) isLaterInstant() bool { return isTimestamp(d.typ) && d.number != nil }

// isClock reports whether an expression, which may be nil, is NOW() or one of its synonyms. MariaDB
// stores its instant in a TIMESTAMP. MySQL does so only for DEFAULT and ON UPDATE.
func isClock(e parse.Expr) bool {
	call, ok := e.(*parse.FuncCall)
	synonyms := []string{"NOW", "CURRENT_TIMESTAMP", "LOCALTIME", "LOCALTIMESTAMP"}
	return ok && call.Schema.Name == "" && slices.Contains(synonyms, call.Name)
}

// laterInstantOfNow is exact.LaterInstant for a column that has the current time as a DATETIME.
func laterInstantOfNow(column string) string {
	return fmt.Sprintf("IF(UNIX_TIMESTAMP() = UNIX_TIMESTAMP(CONCAT(NOW())), NULL, "+
		"CONCAT(UNIX_TIMESTAMP(), SUBSTRING(%s, %d)))", column, len(time.DateTime)+1)
}

// asClock returns NOW() in place of a later instant that MariaDB is to store, if that is the time
// of the running write. MariaDB has no other expression for it.
func (r *Runner) asClock(d datum, use program.Use) (datum, error) {
	hasFixedTime := r.atomicDepth > 0
	needsClock := r.mariaDB && use == program.Stored && d.isLaterInstant()
	if !needsClock || !hasFixedTime {
		return d, nil
	}
	defer r.session.SetLast(r.session.Last())
	now := fmt.Sprintf("NOW(%d)", d.typ.Scale)
	rows, err := r.store([]byte("SELECT "+laterInstantOfNow(now)+" LIMIT 1"), 1)
	if err != nil {
		return d, err
	}
	defer rows.close()
	err = rows.eachRaw(func(fields [][]byte) error {
		if bytes.Equal(fields[0], d.number) {
			d = datum{data: []byte(now)}
		}
		return nil
	})
	return d, err
}

// withInstant returns the value for a reference to a variable. It refuses a later instant that a
// server may use as such, unless the statement only stores it.
func (r *Runner) withInstant(d datum, s *program.SQL, ref program.Ref, env environment) (datum, error) {
	switch {
	case !d.isLaterInstant():
		return d, nil
	case ref.Use == program.Stored:
		if !isTimestamp(r.columnOf(s.Tree, ref)) {
			return d, nil
		}
		return r.asClock(d, ref.Use)
	case r.readsLocalTime(d, s, ref.Span, env):
		return d, nil
	}
	return d, errRepeatedHour()
}

// readsLocalTime reports whether the local time of d is known to give the same result at a place as
// its instant.
func (r *Runner) readsLocalTime(d datum, s *program.SQL, at parse.Span, env environment) bool {
	parent := parentOf(s.Tree, at)
	// Only MariaDB keeps the instant through a choice such as COALESCE.
	if results, _ := resultsOf(parent); results != nil {
		return !r.mariaDB
	}
	if r.isReadAsString(s, at, env.showsItems) {
		return true
	}
	switch x := parent.(type) {
	case *parse.IsExpr:
		return true
	case *parse.SelectStmt:
		return false
	case *parse.FuncCall:
		if r.mariaDB {
			return slices.Contains([]string{"DATE", "DATE_FORMAT", "JSON_OBJECT", "JSON_ARRAY"}, x.Name)
		}
		convertsZone := x.Name == "CAST" && parse.Lexemes(s.Text[at.End:x.End], r.back.Mode).Has("ZONE")
		return x.Name != "UNIX_TIMESTAMP" && !convertsZone && !r.isStoredCall(x)
	case *parse.Binary:
		if r.mariaDB && isComparison(x) {
			return comparesLikeLocalTime(d, x.Left, s, env) && comparesLikeLocalTime(d, x.Right, s, env)
		}
	}
	return !r.mariaDB
}

// comparesLikeLocalTime reports whether e is a variable that cannot have one of the earlier
// instants of the hour of d.
func comparesLikeLocalTime(d datum, e parse.Expr, s *program.SQL, env environment) bool {
	v := variableAt(s, semantics.Unparen(e))
	if v == nil {
		return false
	}
	other := env.load(v)
	return other.isLaterInstant() || !bytes.HasPrefix(other.data, d.data[:len(time.DateOnly)])
}
