package program

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// This file parses what only MariaDB has: FOR loops, cursors with parameters, and the types ROW and
// TYPE OF. All of them become ordinary variables.

// record has the fields of a ROW variable.
type record []*Variable

// record returns the ROW variable with a name, or nil. Those share a namespace with the others.
func (p *parser) record(name string) record {
	for _, d := range slices.Backward(p.names) {
		fields, isRecord := d.object.(record)
		_, isScalar := d.object.(*Variable)
		if (isRecord || isScalar) && strings.EqualFold(d.name, name) {
			return fields
		}
	}
	return nil
}

func (p *parser) field(fields record, row, name string) *Variable {
	i := slices.IndexFunc(fields, func(v *Variable) bool { return strings.EqualFold(v.Name, name) })
	if i < 0 {
		p.refuse("the missing field %s.%s", row, name)
		return nil
	}
	return fields[i]
}

// receivers returns the variables that one name after INTO stands for.
func (p *parser) receivers(name parse.Cursor) []*Variable {
	var v *Variable
	switch fields := p.record(name.At(0).Name); {
	case len(name) == 1 && fields != nil:
		return fields
	case len(name) == 1:
		v = p.variable("", name[0].Name)
	case len(name) == 3:
		v = p.field(fields, name[0].Name, name[2].Name)
	}
	return []*Variable{p.assignable(v, name.At(0).Name)}
}

// typedNames declares a list such as "a INT, b TEXT".
func (p *parser) typedNames(list parse.Cursor) (variables []*Variable) {
	for _, item := range list.Items() {
		item.Accept("IN")
		name := item.Next().Name
		if item.Has("DEFAULT") {
			p.refuse("a default for %s", name)
		}
		variables = append(variables, p.declare(name, p.dataType(item)))
	}
	return variables
}

// declareRecord declares a ROW variable. Its fields have no names of their own in the scope.
func (p *parser) declareRecord(name string, declareFields func() []*Variable) record {
	outer := len(p.names)
	fields := record(declareFields())
	p.names = append(p.names[:outer], declared{name, fields})
	return fields
}

// rowVariable declares a variable whose type is ROW followed by t.
func (p *parser) rowVariable(name string, t parse.Cursor) record {
	return p.declareRecord(name, func() []*Variable {
		if t.Has("DEFAULT") {
			p.refuse("a default for row variable %s", name)
		}
		if !t.Accept("TYPE", "OF") {
			return p.typedNames(t.Group())
		}
		if c, isCursor := find[*Cursor](p, t.At(0).Name); isCursor && len(t) == 1 {
			return p.fieldsOfQuery(c.Query)
		}
		return p.fieldsOfTable(p.anchor(t.At(len(t)-3).Name, t.At(len(t)-1).Name))
	})
}

// anchor returns a table from which variables take their types. It is empty after a refusal.
func (p *parser) anchor(database, name string) *catalog.Table {
	var def *catalog.Table
	if p.db != nil {
		def = p.db.Table(name)
	}
	if def == nil || !slices.Contains([]string{"", p.db.Name, p.db.DBName}, database) {
		p.refuse("a variable with a type from %s, which is no permanent table of its database", name)
		return &catalog.Table{}
	}
	if !slices.Contains(p.out.Anchors, def) {
		p.out.Anchors = append(p.out.Anchors, def)
	}
	return def
}

// anchoredType parses what follows TYPE OF.
func (p *parser) anchoredType(t parse.Cursor) *catalog.Type {
	database, table, name := t.At(len(t)-5).Name, t.At(len(t)-3).Name, t.At(len(t)-1).Name
	if table == "" {
		if v := p.variable("", name); v != nil {
			return v.Type
		}
	} else if column := p.anchor(database, table).Column(name); column != nil {
		return &column.Type
	}
	p.refuse("a variable with the type of %.40s, which does not exist", name)
	return &catalog.Type{}
}

func (p *parser) fieldsOfTable(def *catalog.Table) (fields []*Variable) {
	for i := range def.Columns {
		if c := &def.Columns[i]; !c.Invisible {
			fields = append(fields, p.declare(c.Name, &c.Type))
		}
	}
	return fields
}

// fieldsOfQuery declares a variable for each item of a query. Only a server knows the type of an
// expression, so each item must be a column, a variable or COUNT.
func (p *parser) fieldsOfQuery(s *SQL) (fields []*Variable) {
	query, _ := s.Tree.(*parse.SelectStmt)
	if query == nil || query.With != nil {
		p.refuse("a row variable for the query %.40q", s.Text)
		return nil
	}
	tables := map[string]*catalog.Table{} // by alias
	for _, from := range query.From {
		parse.Walk(from, func(n parse.Node) bool {
			switch x := n.(type) {
			case *parse.TableRef:
				tables[cmp.Or(x.Alias.Name, x.Table.Name.Name)] = p.anchor(x.Table.Schema.Name, x.Table.Name.Name)
			case *parse.Derived, *parse.TableFunc:
				p.refuse("a row variable for a query with a derived table")
			}
			_, isTable := n.(parse.TableExpr)
			return isTable
		})
	}
	for _, item := range query.Items {
		name, _ := item.Expr.(*parse.ColumnRef)
		call, _ := item.Expr.(*parse.FuncCall)
		ref := slices.IndexFunc(s.Refs, func(ref Ref) bool { return name != nil && ref.Span == name.Span })
		switch def := tableOf(item, tables); {
		case ref >= 0:
			fields = append(fields, p.declare(cmp.Or(item.Alias.Name, name.Name.Name), s.Refs[ref].Variable.Type))
		case def != nil && item.Star:
			fields = append(fields, p.fieldsOfTable(def)...)
		case def != nil:
			column := def.Column(name.Name.Name)
			fields = append(fields, p.declare(cmp.Or(item.Alias.Name, column.Name), &column.Type))
		case call != nil && call.Name == "COUNT" && call.Schema.Name == "":
			fields = append(fields, p.declare(item.Alias.Name, new(catalog.ParseType("bigint", ""))))
		default:
			p.refuse("a row variable with a field for %.40q", item.Text(s.Text))
		}
	}
	return fields
}

// tableOf returns the only table that a star or a column can be from, or nil.
func tableOf(item parse.SelectItem, tables map[string]*catalog.Table) (found *catalog.Table) {
	qualifier := item.Table.Name.Name
	name, isColumn := item.Expr.(*parse.ColumnRef)
	if isColumn {
		qualifier = name.Table.Name.Name
	}
	for alias, def := range tables {
		hasItem := item.Star || isColumn && def.Column(name.Name.Name) != nil
		if !hasItem || cmp.Or(qualifier, alias) != alias {
			continue
		}
		if found != nil {
			return nil
		}
		found = def
	}
	return found
}

// open parses the arguments after the name of a cursor. A server assigns them before it opens it.
func (p *parser) open(c *Cursor) (list List) {
	arguments := p.tokens.Group().Items()
	if c == nil || len(arguments) != len(c.Params) {
		p.refuse("a cursor with the wrong number of arguments")
		return nil
	}
	for i, argument := range arguments {
		list = append(list, &Assign{c.Params[i], p.expression(argument)})
	}
	return append(list, &Open{c})
}

// forLoop parses what follows FOR.
func (p *parser) forLoop(label string) Stmt {
	t := &p.tokens
	name := t.Next().Name
	p.expect("IN")
	isReversed := t.Accept("REVERSE")
	body := func(loop Stmt) List {
		p.names = append(p.names, declared{label, loop})
		p.expect("DO")
		list := p.statements("END")
		p.expect("END", "FOR")
		p.endLabel()
		return list
	}
	if low, high, isRange := p.bounds(); isRange {
		test, step := " <= ", " + 1"
		if isReversed {
			low, high, test, step = high, low, " >= ", " - 1"
		}
		bigint := new(catalog.ParseType("bigint", ""))
		counter, bound := p.declare(name, bigint), p.declare("[target_bound]", bigint) // as in a server's errors
		counter.IsCounter, bound.IsCounter = true, true
		read := "SELECT " + value.Ident(name)
		l := &Loop{While: p.sql(read + test + value.Ident(bound.Name)), Step: &Assign{counter, p.sql(read + step)}}
		l.Body = body(l)
		return List{&Assign{counter, low}, &Assign{bound, high}, l}
	}
	var c *Cursor
	b := &Block{}
	if t.Is("(") {
		c = p.cursor(t.Group())
		b.Cursors = []*Cursor{c}
	} else {
		c = need[*Cursor](p)
	}
	l := &CursorLoop{Open: p.open(c)}
	if p.err != nil {
		return nil
	}
	l.Fetch = &Fetch{c, p.declareRecord(name, func() []*Variable { return p.fieldsOfQuery(c.Query) })}
	c.Fetches = append(c.Fetches, l.Fetch.Into)
	l.Body = body(l)
	b.Body = List{l}
	return b
}

// bounds consumes "low .. high" before DO, if that comes next.
func (p *parser) bounds() (low, high *SQL, ok bool) {
	rest := p.tokens
	all := rest.Until("DO")
	for _, t := range all {
		// The lexer has no such operator. It reads 1..3 as the numbers 1. and .3.
		dots, end := t.End-1, all[len(all)-1].End
		if t.Variable != "" { // its name would include the dots
			continue
		}
		if bytes.HasPrefix(p.src[dots:end], []byte("..")) {
			p.tokens = rest
			return p.expressionOf(string(p.src[all[0].Start:dots])), p.expressionOf(string(p.src[dots+2 : end])), true
		}
	}
	return nil, nil, false
}
