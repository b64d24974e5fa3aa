package loaddata

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// FormatOf returns the file format that the statement specifies.
func FormatOf(st *parse.LoadDataStmt) Format {
	return Format{
		FieldsTerminated: st.FieldsTerminated, FieldsEnclosed: st.FieldsEnclosed, FieldsEscaped: st.FieldsEscaped,
		LinesStarting: st.LinesStarting, LinesTerminated: st.LinesTerminated,
	}
}

// TargetOf maps the fields of a file to the columns of the statement's table, which is in k. src is
// the statement's text. The default character set of the file is that of the database.
func TargetOf(db *catalog.Database, st *parse.LoadDataStmt, src []byte, mode parse.Mode) (Target, error) {
	def := db.Table(st.Table.Name.Name)
	if def == nil {
		return Target{}, errcode.New(errcode.MissingTable, db.Name, st.Table.Name.Name)
	}
	charset, _, _ := strings.Cut(db.Collation, "_")
	to := Target{
		Table: rewrite.Table(st.Table), Charset: cmp.Or(strings.ToLower(st.Charset), charset),
		Replace: st.Duplicate == "REPLACE", Skip: st.IgnoreLines,
	}
	if !isCharset(to.Charset) {
		return to, errcode.New(errcode.BadVariableValue, "CHARACTER SET", to.Charset)
	}
	rest := src[st.Table.End:]
	if words := parse.Lexemes(rest, mode); len(words) > 0 && words[0].Word == "PARTITION" {
		end := slices.IndexFunc(words, func(w parse.Lexeme) bool { return w.Word == ")" })
		to.Table += " " + string(rest[:words[max(end, 0)].End])
	}
	fields := st.Columns
	for i := 0; len(st.Columns) == 0 && i < len(def.Columns); i++ {
		if c := &def.Columns[i]; !c.Invisible {
			fields = append(fields, parse.LoadColumn{Column: parse.Ident{Name: c.Name}})
		}
	}
	for _, f := range fields {
		c, column, missing, null := def.Column(f.Column.Name), "", "NULL", "NULL"
		if c == nil && f.Var == "" {
			return to, errcode.New(errcode.InsertUnknownColumn, f.Column.Name)
		}
		// The field of a generated or assigned column is read and dropped.
		if c != nil && c.Generated == "" && !assigned(st.Set, c.Name) {
			column, missing = value.Ident(c.Name), missingValue(c, mode)
			if takesCurrentTime(c) {
				null = currentTime
			}
		}
		to.Columns, to.Missing, to.Null = append(to.Columns, column), append(to.Missing, missing), append(to.Null, null)
		to.Variables = append(to.Variables, strings.ToLower(f.Var))
	}
	return to, to.addAssignments(st.Set, src, fields)
}

func assigned(set []parse.Assignment, column string) bool {
	return slices.ContainsFunc(set, func(a parse.Assignment) bool {
		return strings.EqualFold(a.Column.Name.Name, column)
	})
}

// missingValue returns what a server stores for a row with too few fields. That is not the default,
// but NULL if the column allows that and has no constant default, and otherwise the type's zero
// value. The result is unknownValue if the gateway cannot tell whether the default is constant.
func missingValue(c *catalog.Column, mode parse.Mode) string {
	isPerRow, isKnown := isComputedPerRow(c, mode)
	switch {
	case c.Nullable && !isKnown:
		return unknownValue
	case c.Nullable && (c.Default == "" || isPerRow):
		return "NULL"
	case takesCurrentTime(c):
		return currentTime
	case c.Kind == value.KindEnum:
		if sql, ok := exact.EnumError(&c.Type); ok {
			return sql
		}
		return unknownValue
	case c.Kind.Numeric():
		return "0"
	}
	return "''"
}

const (
	currentTime  = "NOW(6)"
	unknownValue = ""
)

// takesCurrentTime reports whether LOAD DATA stores the time in c for a field that is NULL or
// missing. An INSERT does that for NULL only without explicit_defaults_for_timestamp.
func takesCurrentTime(c *catalog.Column) bool { return c.Base == "timestamp" && !c.Nullable }

// isComputedPerRow reports whether a server evaluates the default of c for each row. MariaDB
// evaluates a constant expression once, and then treats it like a literal. It decides for each
// function whether that is constant, so most functions leave the answer unknown.
func isComputedPerRow(c *catalog.Column, mode parse.Mode) (isPerRow, isKnown bool) {
	if !c.DefaultIsExpr || !mode.MariaDB {
		return c.DefaultIsExpr, true
	}
	isKnown = true
	for _, token := range parse.Lexemes([]byte(c.Default), parse.Mode{MariaDB: true}) {
		isColumn := token.Kind == parse.LexName && token.Word == "" // the server quotes their names
		// With an argument, UNIX_TIMESTAMP does not read the clock.
		varies := props.Function(token.Word).Is(props.Generator|props.Clock) && token.Word != "UNIX_TIMESTAMP"
		if isColumn || varies {
			return true, true
		}
		isLiteral := token.Kind == parse.LexString || token.Kind == parse.LexNumber
		isOperator := slices.Contains([]string{"+", "-", "*", "(", ")"}, token.Word)
		isKnown = isKnown && (isLiteral || isOperator)
	}
	return false, isKnown
}

// addAssignments divides the expressions of the SET clause at the variables that fields fill.
func (t *Target) addAssignments(set []parse.Assignment, src []byte, fields []parse.LoadColumn) (err error) {
	for i, a := range set {
		var uses []*parse.Variable
		parse.Walk(a.Value, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.Variable:
				if !x.System && slices.Contains(t.Variables, strings.ToLower(x.Name)) {
					uses = append(uses, x)
				}
			case *parse.ColumnRef:
				if assigned(set[i:], x.Name.Name) && slices.ContainsFunc(fields, func(f parse.LoadColumn) bool {
					return strings.EqualFold(f.Column.Name, x.Name.Name)
				}) {
					err = errcode.New(errcode.Unsupported, "LOAD DATA that reads and then assigns column "+x.Name.Name,
						"load the field into a user variable")
				}
			}
			return true
		})
		slices.SortFunc(uses, func(x, y *parse.Variable) int { return x.Start - y.Start })
		out, from := Assignment{Column: value.Ident(a.Column.Name.Name)}, a.Value.Range().Start
		for _, v := range uses {
			out.Text, from = append(out.Text, string(src[from:v.Start])), v.End
			out.Fields = append(out.Fields, t.fieldOf(v.Name))
		}
		out.Text = append(out.Text, string(src[from:a.Value.Range().End]))
		t.Set = append(t.Set, out)
	}
	return err
}

// fieldOf returns the last field that fills a variable.
func (t *Target) fieldOf(variable string) (field int) {
	for i, name := range t.Variables {
		if strings.EqualFold(name, variable) {
			field = i
		}
	}
	return field
}

// isCharset reports whether name is safe to embed in SQL as a character set name.
func isCharset(name string) bool {
	return !strings.ContainsFunc(name, func(c rune) bool {
		isDigit, isLetter := c >= '0' && c <= '9', c >= 'a' && c <= 'z'
		return c != '_' && !isDigit && !isLetter
	})
}
