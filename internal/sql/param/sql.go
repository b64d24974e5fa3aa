package param

import (
	"bytes"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Session is the state that decides how a server reads the expressions.
type Session struct {
	Mode          parse.Mode
	NonUTF8Client bool // character_set_client is not a form of UTF-8
	InSQL         bool // the values come from EXECUTE ... USING instead of COM_STMT_EXECUTE
}

// Expressions returns the SQL that replaces each placeholder. A value without a placeholder is
// written as a literal. The error is a server's for a value that its placeholder does not accept.
func Expressions(placeholders []Placeholder, values []Value, s Session) ([][]byte, error) {
	at := func(i int) Placeholder {
		if i < len(placeholders) {
			return placeholders[i]
		}
		return Placeholder{}
	}
	// One value that does not fit changes the types of all parameters.
	w := writer{Session: s}
	for i, v := range values {
		p := at(i)
		if p.use != rowCount && !v.convert(p.derived).fits(p.derived) {
			w.reprepared = true
		}
	}
	list := make([][]byte, len(values))
	for i, v := range values {
		var err error
		if list[i], err = w.expression(v, at(i)); err != nil {
			return nil, err
		}
		if isConvertedAsLiteral(v, at(i)) {
			if at(i).derived == timeOfDay { // a TIME is compared as text with a string that is no literal
				list[i] = cast(list[i], "TIME(6)")
			}
			list[i] = []byte(props.NonConstant(string(list[i])))
		}
		list[i] = w.withColumnType(list[i], v, at(i))
	}
	return list, nil
}

type writer struct {
	Session
	reprepared bool // the parameters have the types of their converted values
}

func (w writer) expression(sent Value, p Placeholder) ([]byte, error) {
	switch {
	case sent.kind == keyword && !p.isColumnValue:
		return nil, wire.Errorf(errno.MariaDBInvalidDefault,
			"Default/ignore value is not supported for such parameter usage")
	case p.use == rowCount:
		return w.rowCount(sent)
	case sent.kind == unknown, sent.kind == keyword:
		return sent.sql, nil
	case p.use == sortKey && !w.Mode.MariaDB:
		// MySQL sorts by the constant. An integer literal would be the position of a column.
		return []byte("NULL"), nil
	case p.use == stored && sent.kind.isTemporal() && w.mayStoreNumber(p):
		// A numeric column stores the date 2024-01-31 as 20240131, but its string as 2024.
		return w.temporal(sent, p, sent.kind), nil
	case p.isInsertedItem && sent.kind.isString(): // a BIT column stores its bytes, not its number
		return w.literal(sent), nil
	case p.use == stored: // the assignment converts the value as it was sent
		return w.literal(sent), nil
	}

	v := sent.convert(p.derived)
	target := p.derived
	if w.reprepared && v.kind != null {
		target = v.kind
	}
	switch {
	case v.kind == null && p.use == compared:
		return w.literal(v), nil
	case v.kind == null, v.kind.isString():
		return w.unconverted(v, p, target), nil
	case v.kind.isTemporal():
		return w.temporal(v, p, target), nil
	case target.isTemporal(): // a number such as 20240131
		return cast(w.literal(v), temporalType(v, target)), nil
	case p.use == compared:
		return w.literal(v), nil
	}
	return w.number(v, p, target), nil
}

// maxPlainDouble limits the doubles that are written as integers. Larger ones are printed with an
// exponent, and soon equal several integers.
const maxPlainDouble = 1e15

// isConvertedAsLiteral reports whether MySQL could compare a constant otherwise than the
// parameter, because it converts only a constant to the type of a YEAR, TIME or BIGINT column.
func isConvertedAsLiteral(sent Value, p Placeholder) bool {
	if p.use != compared && p.use != computed {
		return false
	}
	v := sent.convert(p.derived)
	switch {
	case p.isSubqueryItem: // its derived type is not that of the column, which is thus unknown
		return p.derived != unknown
	case p.derived == year:
		return (v.kind.isNumber() || v.kind.isString()) && props.IsShortYear(string(v.data))
	case p.derived == timeOfDay:
		return props.HasFraction(string(v.data))
	}
	f, _ := parseDouble(string(v.data))
	isLargeDouble := v.kind == double && math.Abs(f) >= maxPlainDouble
	return p.derived.isInteger() && isLargeDouble && !p.isFilterOperand
}

// mayStoreNumber reports whether p can be the value of a numeric column. Any other column converts
// a date like its string, by which the planner can route.
func (w writer) mayStoreNumber(p Placeholder) bool {
	if p.derived != unknown {
		return p.derived.isNumber()
	}
	return p.mayBeNumeric || p.isColumnValue && w.InSQL
}

// unconverted writes NULL or a string.
func (w writer) unconverted(v Value, p Placeholder, target kind) []byte {
	// MySQL compares a parameter with text under the collation of that text, whatever its bytes.
	// The literal _binary'a' would differ from 'A', and be an error if it is not valid text.
	comparedWithText := p.use == compared && p.derived == text
	if comparedWithText && v.sql == nil {
		return wire.AppendQuoted(nil, v.data, w.Mode.NoBackslashEscapes)
	}
	literal := w.literal(v)
	// Under the default sql_mode, a parameter can be the zero date or 2024-02-30, but CAST returns
	// NULL for them. The string is compared correctly or is an error, and the number 0 always
	// works.
	if (target == date || target == datetime) && isImproperDate(v.data) {
		isZero := len(bytes.Trim(v.data, "0-:. ")) == 0
		if isZero && p.use == compared {
			return []byte("0")
		}
		return literal
	}
	// CAST reads as much of the string as it can and warns of the rest, as a parameter does.
	switch {
	case target == signed:
		return cast(literal, "SIGNED")
	case target.isInteger():
		return cast(literal, "UNSIGNED")
	case target == decimal:
		return cast(literal, widestDecimal)
	case target == double:
		return cast(literal, "DOUBLE")
	case target.isTemporal():
		return cast(literal, temporalType(v, target))
	}
	return literal
}

// isImproperDate reports whether s begins like 2024-01-31 and has a month or day that CAST rejects.
func isImproperDate(s []byte) bool {
	if len(s) < len(time.DateOnly) || s[4] != '-' || s[7] != '-' {
		return false
	}
	day := string(s[:len(time.DateOnly)])
	_, err := time.Parse(time.DateOnly, day)
	return err != nil && isDigits(strings.ReplaceAll(day, "-", ""))
}

// widestDecimal is the type of every decimal parameter on MySQL.
const widestDecimal = "DECIMAL(65,30)"

// temporalType returns the type to which MySQL converts a string or number.
func temporalType(v Value, target kind) string {
	// A time of day is not cut off, even where a date is expected.
	hasTime := len(v.data) > len("2024-01-31")
	if v.kind == double {
		f, _ := parseDouble(string(v.data))
		hasTime = f > 99991231
	}
	switch {
	case target == timeOfDay:
		return "TIME(6)"
	case target == date && !hasTime:
		return "DATE"
	}
	return "DATETIME(6)"
}

// temporal writes a date or time.
func (w writer) temporal(v Value, p Placeholder, target kind) []byte {
	literal := w.literal(v)
	// The other operand makes it a comparison of dates, and the planner routes only by strings.
	comparesAlike := p.derived.isTemporal() && (p.derived == timeOfDay) == (v.kind == timeOfDay)
	if p.use == compared && comparesAlike && !isImproperDate(v.data) {
		return literal
	}
	if isImproperDate(v.data) {
		return w.unconverted(v, p, v.kind)
	}
	// MySQL's parameters always have microseconds, and MariaDB's only if the value has any.
	precision := "(6)"
	keepsPrecision := w.Mode.MariaDB || p.use == compared
	if keepsPrecision && !bytes.Contains(v.data, []byte(".")) {
		precision = ""
	}
	// The value of an expression has as many digits as its type.
	if _, fraction, ok := bytes.Cut(v.data, []byte(".")); ok && w.Mode.MariaDB && w.InSQL {
		precision = "(" + strconv.Itoa(len(fraction)) + ")"
	}
	switch {
	case v.kind == timeOfDay:
		return cast(literal, "TIME"+precision)
	case v.kind == date && target != datetime:
		return cast(literal, "DATE")
	}
	return cast(literal, "DATETIME"+precision)
}

// number writes an operand of a computation.
func (w writer) number(v Value, p Placeholder, target kind) []byte {
	switch {
	case v.kind == double:
		return v.data
	case target == double:
		return slices.Concat(v.data, []byte("e0"))
	case target == decimal && p.derived.isNumber():
		// The type has 30 decimals, but the value keeps its own. CAST would pad the value, which
		// changes the digits of a quotient, and would limit it to 35 digits before the point.
		return slices.Concat([]byte("COALESCE("), v.data, []byte(", "), cast([]byte("NULL"), widestDecimal),
			[]byte(")"))
	case v.kind == unsigned && p.use != sortKey:
		return cast(v.data, "UNSIGNED")
	case v.kind == decimal && !bytes.Contains(v.data, []byte(".")):
		return slices.Concat(v.data, []byte(".")) // otherwise it is an integer, which can overflow
	}
	return v.data
}

// literal writes a value in the form that the planner can route by.
func (w writer) literal(v Value) []byte {
	switch {
	case v.sql != nil:
		return v.sql
	case v.kind == null:
		return []byte("NULL")
	case v.kind == double:
		// Clients whose only numeric type is double send their IDs this way.
		if f, _ := parseDouble(string(v.data)); f == math.Trunc(f) && math.Abs(f) < maxPlainDouble {
			return strconv.AppendInt(nil, int64(f), 10)
		}
		return v.data
	case v.kind.isNumber():
		return v.data
	}
	// Drivers send byte arrays as strings too.
	isBytes := v.kind == blob || !w.NonUTF8Client && !utf8.Valid(v.data)
	var introducer []byte
	if isBytes {
		introducer = []byte("_binary")
	}
	return wire.AppendQuoted(introducer, v.data, w.Mode.NoBackslashEscapes)
}

// rowCount writes a value of LIMIT or OFFSET, where the grammar allows only an unsigned integer.
func (w writer) rowCount(v Value) ([]byte, error) {
	command := "mysqld_stmt_execute"
	if w.InSQL {
		command = "EXECUTE"
	}
	incorrect := func() error { return wire.Errorf(errno.WrongArguments, "Incorrect arguments to %s", command) }
	if v.kind == unknown { // its number cannot be told from its text
		return nil, incorrect()
	}
	if !w.Mode.MariaDB {
		if v.kind == signed && v.data[0] == '-' {
			return nil, wire.Errorf(errno.ValueOutOfRange, "signed integer value is out of range in '%s'", command)
		}
		isAcceptedString := v.kind.isString() && !w.InSQL
		if !v.kind.isInteger() && !isAcceptedString && v.kind != null {
			return nil, incorrect()
		}
	}
	s := strings.TrimSpace(string(v.data))
	if v.kind.isTemporal() && w.InSQL { // 2024-01-31 counts as 20240131
		s = s[:min(len(s), 1)] + strings.NewReplacer("-", "", ":", "", " ", "").Replace(s[min(len(s), 1):])
	}
	if v.kind == double || v.kind == decimal {
		f, _ := parseDouble(s)
		round := math.Round
		if v.kind == double {
			round = math.RoundToEven
		}
		s = strconv.FormatFloat(round(f), 'f', 0, 64)
	}
	// Both flavors use the leading digits of a string, and read a negative number as unsigned.
	s, isNegative := strings.CutPrefix(strings.TrimPrefix(s, "+"), "-")
	digits := s[:len(s)-len(strings.TrimLeft(s, "0123456789"))]
	n, _ := strconv.ParseUint(digits, 10, 64) // 0 without digits, and the maximum if too large
	// In EXECUTE, MariaDB refuses what is negative as a BIGINT. A string or a double can overflow
	// it.
	overflows := n > math.MaxInt64 && v.kind != unsigned && v.kind != decimal
	isBelowZero := isNegative && n != 0
	if w.InSQL && (isBelowZero || overflows) {
		return nil, incorrect()
	}
	if isNegative {
		n = -n
	}
	return strconv.AppendUint(nil, n, 10), nil
}

func cast(sql []byte, to string) []byte {
	return slices.Concat([]byte("CAST("), sql, []byte(" AS "+to+")"))
}
