package logical

import (
	"bytes"
	"fmt"
	"slices"
	"unicode"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// This file finds the key filters for a condition such as e.id = d.id + 1. See "Joins on
// expressions" in docs/design/join-order.md.

const (
	// OperandDigits is the number of digits that hold any operand of a computed integer key.
	OperandDigits = 20
	bigintDigits  = 19
	// maxResultDigits leaves a margin below the 65 digits of a DECIMAL, because TypeOf estimates.
	maxResultDigits = 50
	// maxComputedLength limits the characters of a computed string key, which widens each row.
	maxComputedLength = 1024
	// maxComputedKeys limits the computed keys of one route.
	maxComputedKeys = 4
)

// ComputedKey is an expression that a route returns beside its columns, only to supply the values
// of key filters. The shards evaluate it also for rows that the join would never have reached, so
// it must cause no error or warning.
type ComputedKey struct {
	semantics.Expr
	// Type is a VARCHAR, or a BIGINT for integer arithmetic. Such arithmetic could overflow, and so
	// must not be sent as the client wrote it.
	Type catalog.Type
}

// computedFilters returns the key filters for r whose values another route computes.
func (d *Decomposition) computedFilters(r *Route) (out []KeyFilter) {
	// The tables of a recursion grow after they have been loaded.
	if !d.acceptsKeys(r) || len(d.Recursions) > 0 || d.Effect != Pure {
		return nil
	}
	add := func(j *Join, column *semantics.Column, e semantics.Expr) {
		if column == nil || e.ColumnOf(e.Node) != nil { // keyFilters covers two columns
			return
		}
		for _, c := range d.facts(j).class(column) {
			d.Meter.Scan(len(r.Inputs) + len(out))
			if !slices.Contains(r.Inputs, c.Source) {
				continue
			}
			if f, ok := d.computedFilter(r, c, e); ok && !slices.ContainsFunc(out, f.same) {
				d.Meter.Allocate(2 * factBytes)
				out = append(out, f)
			}
		}
	}
	for _, j := range d.restrictingJoins(r) {
		// An equality rejects NULL, so those of the enclosing joins hold too, like their facts.
		for enclosing := j; enclosing != nil; enclosing = enclosing.parent {
			d.Meter.Scan(len(enclosing.Conds))
			for _, cond := range enclosing.Conds {
				if x, ok := cond.Node.(*parse.Binary); ok && x.Op == "=" && !cond.Pushed {
					add(j, cond.ColumnOf(x.Left), cond.part(x.Right).Expr)
					add(j, cond.ColumnOf(x.Right), cond.part(x.Left).Expr)
				}
			}
		}
	}
	return out
}

// computedFilter returns the filter for c = e, where c is a column of r.
func (d *Decomposition) computedFilter(r *Route, c *semantics.Column, e semantics.Expr) (_ KeyFilter, ok bool) {
	input := d.routeComputing(e)
	if input == nil || input == r {
		return KeyFilter{}, false
	}
	key := ComputedKey{Expr: e}
	switch {
	case isIntegerColumn(c):
		if !isIntegerArithmetic(e.Unit, e.Node) {
			return KeyFilter{}, false
		}
		if t := e.TypeOf(e.Node); t.Class != semantics.Exact || t.Digits > maxResultDigits {
			return KeyFilter{}, false
		}
		key.Type = catalog.ParseType("bigint", "")
		if c.Type.Unsigned {
			key.Type = catalog.ParseType("bigint unsigned", "")
		}
	case isStringColumn(c):
		// The final query can add rows of NULLs, for which no shard has computed a key. In
		// MariaDB's Oracle mode, CONCAT(NULL, '-') is not NULL, and so could match.
		mayAddNulls := input.Optional() || input.Select != r.Select && input.Select.Grouped()
		form := stringForm{unit: e.Unit, collation: c.Type.Collation, allowsLiterals: !mayAddNulls}
		length, ok := form.length(e.Node)
		if !ok || length > maxComputedLength {
			return KeyFilter{}, false
		}
		key.Type = catalog.ParseType(fmt.Sprintf("varchar(%d)", length), c.Type.Collation)
	default:
		return KeyFilter{}, false
	}
	computed := input.compute(key)
	if computed == nil {
		return KeyFilter{}, false
	}
	d.ctx.Guard(e) // the literals decide the size of the values
	return KeyFilter{Column: c, Operator: "IN", Computed: computed, Type: &computed.Type, After: []*Route{input}}, true
}

// routeComputing returns the route that has all columns of e and can return another one, or nil.
func (d *Decomposition) routeComputing(e semantics.Expr) *Route {
	x := d.inspect(e.Unit, e.Node)
	if len(x.columns) == 0 {
		return nil
	}
	r := d.RouteOf[x.columns[0].Source]
	if r == nil || !x.over(r.Sources()) {
		return nil
	}
	// The temporary table of any other route copies a definition that is on a server.
	first := r.Inputs[0]
	listsColumns := first.Stored() && !first.Open && !d.isWhole(first)
	// If the route groups its rows, these are the grouping keys.
	d.Meter.Scan(len(x.columns) * len(r.Columns))
	areReturned := all(x.columns, func(c *semantics.Column) bool { return slices.Contains(r.Columns, c) })
	if !listsColumns || !areReturned {
		return nil
	}
	return r
}

// compute returns the computed key of r that equals key, or nil if r has too many others.
func (r *Route) compute(key ComputedKey) *ComputedKey {
	for _, known := range r.computedKeys {
		if known.Expr == key.Expr && known.Type.SQL == key.Type.SQL {
			return known
		}
	}
	if len(r.computedKeys) == maxComputedKeys {
		return nil
	}
	r.computedKeys = append(r.computedKeys, &key)
	return &key
}

// ComputedKeys returns the keys that r must return for the key filters of other routes.
func (d *Decomposition) ComputedKeys(r *Route) (out []*ComputedKey) {
	for _, key := range r.computedKeys {
		readsKey := func(f KeyFilter) bool { return f.Computed == key }
		isUsed := slices.ContainsFunc(d.Routes, func(other *Route) bool {
			d.Meter.Scan(1 + len(other.KeyFilters) + len(other.SpareFilters))
			return slices.ContainsFunc(other.KeyFilters, readsKey) || slices.ContainsFunc(other.SpareFilters, readsKey)
		})
		if isUsed {
			out = append(out, key)
		}
	}
	return out
}

// isIntegerColumn reports whether c, which may be nil, is known to have an integer type.
func isIntegerColumn(c *semantics.Column) bool { return c != nil && c.Type != nil && isInteger(c) }

// isStringColumn reports whether c, which may be nil, is a CHAR or VARCHAR in a character set in
// which the functions of stringForm are known to return valid strings.
func isStringColumn(c *semantics.Column) bool {
	if c == nil || c.Type == nil || c.Type.Length == 0 {
		return false
	}
	return slices.Contains([]string{"char", "varchar"}, c.Type.Base) &&
		slices.Contains([]string{"utf8mb4", "utf8mb3", "latin1", "ascii"}, c.Type.Charset)
}

// isIntegerArithmetic reports whether e only adds, subtracts, multiplies and negates integer
// columns and literals. It is then NULL if any of its columns is.
func isIntegerArithmetic(u *semantics.Unit, e parse.Expr) bool {
	switch x := semantics.Unparen(e).(type) {
	case *parse.ColumnRef:
		return isIntegerColumn(u.ColumnOf(x))
	case *parse.Literal:
		return x.Kind == parse.LitInt && len(x.Text(u.Src)) <= OperandDigits
	case *parse.Unary:
		return x.Op == "-" && isIntegerArithmetic(u, x.Expr)
	case *parse.Binary:
		cannotWarn := x.Op == "+" || x.Op == "-" || x.Op == "*" // a division by zero would
		// MariaDB misses the overflow of 0 - n for the least BIGINT, and returns n.
		mayWrap := x.Op == "-" && u.TypeOf(x.Right).Digits >= bigintDigits
		isSafe := cannotWarn && !mayWrap
		return isSafe && isIntegerArithmetic(u, x.Left) && isIntegerArithmetic(u, x.Right)
	}
	return false
}

// stringForm recognizes the string expressions that take their collation from columns, and so
// compare like those columns.
type stringForm struct {
	unit           *semantics.Unit
	collation      string // of every string column
	allowsLiterals bool   // as arguments of CONCAT
}

// length returns the most characters that e can have. ok is false if e has another form.
func (s stringForm) length(e parse.Expr) (_ int, ok bool) {
	if c := s.unit.ColumnOf(e); isStringColumn(c) {
		return c.Type.Length, c.Type.Collation == s.collation
	}
	f, ok := semantics.Unparen(e).(*parse.FuncCall)
	if !ok || f.Schema.Name != "" || f.ReservedArg {
		return 0, false
	}
	switch f.Name {
	case "LOWER", "LCASE", "UPPER", "UCASE", "TRIM", "LTRIM", "RTRIM":
		if len(f.Args) == 1 {
			return s.length(f.Args[0])
		}
	case "CONCAT":
		return s.concatenatedLength(f.Args)
	}
	return 0, false
}

// concatenatedLength is length for CONCAT. One argument must supply the collation, to which a
// server converts the integers and the literals.
func (s stringForm) concatenatedLength(args []parse.Expr) (total int, hasCollation bool) {
	for _, arg := range args {
		if isIntegerColumn(s.unit.ColumnOf(arg)) {
			total += OperandDigits
		} else if text, ok := s.asciiLiteral(arg); ok && s.allowsLiterals {
			total += len(text)
		} else if length, ok := s.length(arg); ok {
			total += length
			hasCollation = true
		} else {
			return 0, false
		}
	}
	return total, hasCollation
}

// asciiLiteral returns the text of e, with its quotes, if it is a string that every character set
// of isStringColumn can hold.
func (s stringForm) asciiLiteral(e parse.Expr) (text []byte, ok bool) {
	lit, ok := semantics.Unparen(e).(*parse.Literal)
	if !ok || lit.Kind != parse.LitString || lit.Introducer != "" {
		return nil, false
	}
	text = lit.Text(s.unit.Src)
	return text, !bytes.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII })
}
