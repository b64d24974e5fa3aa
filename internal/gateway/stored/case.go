package stored

import (
	"bytes"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/program"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// operand is the value that a CASE statement compares with that of each branch.
type operand struct {
	datum
	// yields is true for a string whose collation has less precedence than a variable's.
	yields bool
}

// evaluateOperand evaluates the operand of CASE once, with its type and collation.
func (f *frame) evaluateOperand(s *program.SQL) (*operand, error) {
	if v := variableAt(s, s.Expr()); v != nil {
		o := &operand{datum: f.load(v)}
		if isText(o.typ) { // a server keeps only the text of an ENUM or SET
			o.typ, o.number = new(catalog.ParseType("longtext", o.typ.Collation)), nil
		}
		return o, nil
	}
	// A server does not evaluate the arguments of these functions.
	e := s.Expr().Range()
	query, err := f.derive(s, "SELECT ", e, ", COLLATION(", e, "), COERCIBILITY(", e, ")")
	if err != nil {
		return nil, err
	}
	row, err := f.readRow(query, f.environment(), []*catalog.Type{typeNamed("decimal(65,30)"), nil, nil}, true)
	if err != nil {
		return nil, err
	}
	o := &operand{datum: row[0]}
	const ofConflict, ofVariable = "1", "2"
	switch {
	case o.typ.Kind == value.KindBytes:
		o.yields = string(row[2].data) > ofVariable
	case isText(o.typ):
		if string(row[2].data) == ofConflict {
			return nil, refuse("an operand of CASE that combines strings of different collations")
		}
		o.typ, o.number = new(catalog.ReportedType("longtext", string(row[1].data))), nil
		o.yields = string(row[2].data) > ofVariable || f.isStoredCall(semantics.Unparen(s.Expr()))
	case o.typ.Kind == value.KindDecimal: // a quotient has more digits than its type
		_, fraction, _ := splitNumber(o.data)
		o.typ = typeNamed(fmt.Sprintf("decimal(65,%d)", min(len(fraction), 30)))
	}
	return o, nil
}

// matches reports whether the operand of CASE equals the value of a branch.
func (f *frame) matches(o *operand, when *program.SQL) (bool, error) {
	left, right := &program.Variable{Type: o.typ}, when.Expr().Range()
	env := f.environment()
	env.load = func(v *program.Variable) datum {
		if v == left {
			return o.datum
		}
		return f.load(v)
	}
	// MySQL reads the operand as a number without any warning.
	isString := isText(o.typ) || o.typ.Kind == value.KindBytes
	if d, _ := f.known(when, when.Expr(), env); !f.mariaDB && isString && takesNumber(d.typ) {
		defer func() { f.raised = nil }()
	}
	equals := []any{"SELECT (", left, ") = (", right, ")"}
	// Dates and JSON have comparisons of their own.
	hasFraction := bytes.Contains(o.data, []byte(".")) || bytes.Contains(bytes.ToLower(o.data), []byte("e-"))
	mayBeRounded := hasFraction && o.typ.Kind != value.KindJSON && o.typ.Kind != value.KindDateTime
	if o.yields {
		dialect, err := f.vars.Dialect()
		if err != nil {
			return false, err
		}
		// Only a literal yields, and it can have no other collation than the connection's.
		canBeWritten := isUnicode(o.datum) && (isASCII(o.data) || dialect.Client == o.charset)
		meetsOwnCollation := when.MixesCollations || len(when.Refs) > 0
		losesNothing := dialect.Collation == o.typ.Collation || meetsOwnCollation
		if o.isNull() || o.typ.Kind == value.KindBytes {
			equals[1] = o.hex("_binary")
		} else if canBeWritten && losesNothing {
			equals[1] = string(value.AppendString(nil, string(o.data), f.back.Mode.NoBackslashEscapes))
		}
	}
	if !mayBeRounded {
		return f.holds(when, env, equals...)
	}
	// A server keeps the operand as a value without a scale, and compares numbers only as exactly
	// as their scales suggest. So CASE 3.4e0 WHEN 3 matches.
	cols, err := f.describe(when, f.environment())
	if err != nil {
		return false, err
	}
	col := cols[0]
	const notFixed = 31
	t, isDecimal := typeOf(col), o.typ.Kind == value.KindDecimal
	readsStringAsDecimal := f.mariaDB && isString && isInteger(t)
	asDecimals := isDecimal && !isFloating(t) || readsStringAsDecimal
	switch {
	case !takesNumber(t), col.Decimals >= notFixed, f.mariaDB && isTemporal(o.typ):
	case asDecimals && f.mariaDB:
		return f.holds(when, env, "SELECT CAST(", left, " AS DECIMAL(65)) = (", right, ")")
	case !asDecimals:
		return f.holds(when, env, "SELECT ABS(CAST(", left, " AS DOUBLE) - (", right,
			fmt.Sprintf(")) < 5e-%d", col.Decimals+1))
	}
	return f.holds(when, env, equals...)
}

// describe returns the columns that a query would have, without evaluating it.
func (r *Runner) describe(s *program.SQL, env environment) ([]wire.Column, error) {
	defer r.keepCounts()()
	sql, err := r.bind(s, env, false)
	if err != nil {
		return nil, err
	}
	rows, err := r.store(append(sql, " LIMIT 0"...), 1)
	if err != nil {
		return nil, err
	}
	defer rows.close()
	return rows.columns, nil
}
