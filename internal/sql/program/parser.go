package program

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// UnsupportedError names a construct that gateways cannot run.
type UnsupportedError struct{ Construct string }

func (e *UnsupportedError) Error() string { return "gateways cannot run " + e.Construct }

// OfRoutine parses a procedure, function or event of db. An error is an *UnsupportedError.
func OfRoutine(db *catalog.Database, r *catalog.Routine) (*Program, error) {
	if r.Kind != catalog.Procedure && r.Kind != catalog.Function && r.Kind != catalog.Event {
		return nil, &UnsupportedError{"an object of the kind " + r.Kind}
	}
	p := newParser(db, r.Body, r.SQLMode, r.Charsets)
	for i := range r.Params {
		// The catalog has only the first words of ROW and TYPE OF.
		if base := r.Params[i].Base; base == "row" || base == "type" {
			p.refuse("parameter %s, whose type is ROW or TYPE OF", r.Params[i].Name)
		}
		p.declare(r.Params[i].Name, &r.Params[i].Type)
	}
	return p.parse()
}

// OfTrigger parses a trigger of a table in db. An error is an *UnsupportedError.
func OfTrigger(db *catalog.Database, table *catalog.Table, t *catalog.Trigger) (*Program, error) {
	p := newParser(db, t.Body, t.SQLMode, t.Charsets)
	p.table = table
	prog, err := p.parse()
	if err != nil {
		return nil, err
	}
	for _, v := range prog.Columns {
		// Only the stored row has the value of a generated column.
		isStoredYet := v.Storage == OldRow || t.Timing == "AFTER" && RowKey(table) != nil
		column := &table.Columns[v.Index]
		getsUpdateTime := t.Timing == "AFTER" && t.Event == "UPDATE" && column.OnUpdate != ""
		if getsUpdateTime && !isStoredYet {
			return nil, &UnsupportedError{"a trigger that uses NEW." + v.Name + " in a table without a primary key"}
		}
		if column.Generated != "" && !isStoredYet {
			return nil, &UnsupportedError{"a trigger that uses NEW." + v.Name + " before the server generates it"}
		}
	}
	return prog, nil
}

// OfBlock parses a compound statement that a client of MariaDB has sent. An error is an
// *UnsupportedError.
func OfBlock(db *catalog.Database, text string, mode parse.Mode) (*Program, error) {
	p := newParser(db, "", "", catalog.CodeCharsets{})
	p.src, p.out.Mode = []byte(text), mode
	return p.parse()
}

// RowKey returns the positions of columns that identify a row of t, or nil if there are none.
func RowKey(t *catalog.Table) []int {
	for _, index := range t.Indexes {
		var columns []int
		for _, part := range index.Parts {
			i := t.ColumnIndex(part.Column)
			if i >= 0 && !t.Columns[i].Nullable && t.Columns[i].Generated == "" {
				columns = append(columns, i)
			}
		}
		if index.Unique && len(columns) == len(index.Parts) {
			return columns
		}
	}
	return nil
}

// maxDepth limits the nesting of statements.
const maxDepth = 200

type parser struct {
	// db is nil if only the control flow matters. The parameters are then unknown, and a type
	// has only its first word and number.
	db       *catalog.Database
	table    *catalog.Table // of a trigger
	charsets catalog.CodeCharsets
	src      []byte
	tokens   parse.Cursor
	out      *Program
	// names has the declarations and labels in scope, innermost last.
	names []declared
	depth int
	// missing is the message for a column of the current statement that the table lacks, or "".
	missing string
	err     error
}

// declared is a name in scope. Each kind of object has its own namespace.
type declared struct {
	name   string
	object any // a *Variable, a record, a *Cursor, a Match, or the Stmt that has the label
}

func newParser(db *catalog.Database, body, sqlMode string, charsets catalog.CodeCharsets) *parser {
	v := db.Flavor.Version()
	mode := parse.Mode{MariaDB: db.Flavor.IsMariaDB(), Version: v.Major*10000 + v.Minor*100 + v.Patch}
	p := &parser{db: db, charsets: charsets, src: []byte(body), out: &Program{Mode: mode.WithSQLMode(sqlMode)}}
	for flag := range strings.SplitSeq(sqlMode, ",") {
		if flag == "ORACLE" || flag == "MSSQL" || flag == "SIMULTANEOUS_ASSIGNMENT" {
			p.refuse("code with the sql_mode %s", flag)
		}
	}
	return p
}

func (p *parser) parse() (*Program, error) {
	p.tokens = parse.Lexemes(p.src, p.out.Mode)
	if p.tokens.Empty() || !parse.Tokenizes(p.src, p.out.Mode) {
		p.refuse("a body that they cannot read")
	}
	// The catalog has the body in UTF-8, which changes the bytes after an introducer.
	isConverted := p.charsets.Client != "" && !strings.HasPrefix(p.charsets.Client, "utf8")
	for i, t := range p.tokens {
		hasIntroducer := t.Kind == parse.LexString && strings.HasPrefix(p.tokens.At(i-1).Name, "_")
		if isConverted && hasIntroducer && strings.ContainsFunc(t.Value, func(r rune) bool { return r > '~' }) {
			p.refuse("a string with an introducer in code that was written in %s", p.charsets.Client)
		}
	}
	p.out.Body = p.statement()
	p.tokens.Accept(";")
	if !p.tokens.Empty() {
		p.unexpected()
	}
	if p.err != nil {
		return nil, p.err
	}
	return p.out, nil
}

// refuse records the first failure, and ends the parse by consuming all tokens.
func (p *parser) refuse(format string, args ...any) {
	if p.err == nil {
		p.err = &UnsupportedError{fmt.Sprintf(format, args...)}
	}
	p.tokens = nil
}

func (p *parser) unexpected() {
	p.refuse("the syntax near %.40q", p.tokens[:min(len(p.tokens), 8)].Text(p.src))
}

func (p *parser) expect(words ...string) {
	if !p.tokens.Accept(words...) {
		p.unexpected()
	}
}

// find returns the innermost object of type T with a name.
func find[T any](p *parser, name string) (object T, ok bool) {
	for _, d := range slices.Backward(p.names) {
		if object, ok := d.object.(T); ok && strings.EqualFold(d.name, name) {
			return object, true
		}
	}
	return object, false
}

// need is find for the name in the next token, which must be declared.
func need[T any](p *parser) T {
	object, ok := find[T](p, p.tokens.At(0).Name)
	if !ok {
		p.unexpected()
	}
	p.tokens.Next()
	return object
}

func (p *parser) declare(name string, t *catalog.Type) *Variable {
	v := &Variable{Name: name, Type: t, Index: len(p.out.Locals)}
	p.out.Locals = append(p.out.Locals, v)
	p.names = append(p.names, declared{name, v})
	return v
}

// variable returns the variable that [row.]name denotes, or nil.
func (p *parser) variable(row, name string) *Variable {
	if row == "" {
		if p.record(name) != nil {
			p.refuse("the use of row variable %s as a whole", name)
		}
		v, _ := find[*Variable](p, name)
		return v
	}
	if fields := p.record(row); fields != nil {
		return p.field(fields, row, name)
	}
	storage, isRow := map[string]Storage{"NEW": NewRow, "OLD": OldRow}[strings.ToUpper(row)]
	if !isRow || p.table == nil {
		return nil
	}
	i := p.table.ColumnIndex(name)
	if i < 0 {
		p.missing = "Unknown column '" + name + "' in '" + strings.ToUpper(row) + "'"
		// The statement is discarded, so any variable lets its parsing continue.
		return &Variable{Name: name, Type: &p.table.Columns[0].Type, Storage: storage}
	}
	for _, v := range p.out.Columns {
		if v.Storage == storage && v.Index == i {
			return v
		}
	}
	column := &p.table.Columns[i]
	v := &Variable{Name: column.Name, Type: &column.Type, Storage: storage, Index: i, Table: p.table.Name}
	p.out.Columns = append(p.out.Columns, v)
	return v
}

func (p *parser) lookup(name *parse.ColumnRef) *Variable {
	if name.Table.Schema.Name != "" {
		return nil
	}
	return p.variable(name.Table.Name.Name, name.Name.Name)
}

// text returns tokens as they are written, because the text of an expression names its column.
func (p *parser) text(t parse.Cursor) string {
	if t.Empty() {
		return ""
	}
	written := p.src[t[0].Start:t[len(t)-1].End]
	// An executable comment may open or close outside the tokens.
	if bytes.Contains(p.src, []byte("/*!")) || bytes.Contains(p.src, []byte("/*M!")) {
		return t.Text(p.src)
	}
	return string(written)
}

// sql parses a statement. One of which the parser knows only the first words must name no variable.
func (p *parser) sql(text string) *SQL {
	tree, err := parse.Parse([]byte(text), p.out.Mode)
	if err != nil {
		p.refuse("the statement %.60q", text)
		return &SQL{}
	}
	if _, hasOnlyWords := tree.(*parse.OtherStmt); hasOnlyWords {
		for _, t := range parse.Lexemes([]byte(text), p.out.Mode) {
			isRow := p.table != nil && (t.Word == "NEW" || t.Word == "OLD")
			if isRow || t.Name != "" && p.variable("", t.Name) != nil {
				p.refuse("the statement %.40q", text)
			}
		}
	}
	s := NewSQL([]byte(text), tree, p.lookup)
	p.out.UsesCollation = p.out.UsesCollation || s.usesCollation()
	p.noteLocking(tree)
	return s
}

func (p *parser) expression(t parse.Cursor) *SQL { return p.expressionOf(p.text(t)) }

func (p *parser) expressionOf(text string) *SQL {
	s := p.sql("SELECT " + text)
	query, ok := s.Tree.(*parse.SelectStmt)
	if !ok || len(query.Items) != 1 || query.Items[0].Expr == nil {
		p.refuse("the expression %.40q", text)
		return s
	}
	p.out.InheritsLocking = p.out.InheritsLocking || hasUnlockedQuery(query)
	return s
}

func (p *parser) statements(ends ...string) (list List) {
	for !p.tokens.Empty() && !p.tokens.Is(ends...) {
		list = append(list, p.statement())
		p.expect(";")
	}
	return list
}

// statement parses a statement. A server lets ALTER TABLE remove a column that a trigger uses, and
// migrations replace the trigger only afterward. Until then, each statement with that column fails.
func (p *parser) statement() Stmt {
	defer func(outer string) { p.missing = outer }(p.missing)
	p.missing = ""
	s := p.labeledStatement()
	if p.missing == "" {
		return s
	}
	return &Signal{State: "42S22", Items: []SignalItem{
		{Name: "MYSQL_ERRNO", Value: p.sql(fmt.Sprint("SELECT ", errno.BadField))},
		{Name: "MESSAGE_TEXT", Value: p.sql(fmt.Sprintf("SELECT _utf8mb4 x'%x'", p.missing))},
	}}
}

func (p *parser) labeledStatement() Stmt {
	p.depth++
	outer := len(p.names)
	defer func() { p.depth, p.names = p.depth-1, p.names[:outer] }()
	if p.depth > maxDepth {
		p.refuse("statements that are nested more than %d levels deep", maxDepth)
		return nil
	}
	t := &p.tokens
	label := ""
	if t.At(0).Name != "" && t.At(1).Word == ":" {
		label = t.Take(2)[0].Name
	}
	switch {
	case t.Accept("BEGIN"):
		return p.block(label)
	case t.Is("LOOP", "WHILE", "REPEAT"):
		return p.loop(label)
	case t.Accept("IF"):
		return p.conditional(&If{}, "ELSEIF", "IF")
	case t.Accept("CASE"):
		x := &If{NeedsMatch: true}
		if operand := t.Through("WHEN"); !operand.Empty() {
			x.Operand = p.expression(operand)
		}
		return p.conditional(x, "WHEN", "CASE")
	case t.Is("LEAVE", "ITERATE"):
		iterates := t.Next().Word == "ITERATE"
		return &Jump{Iterates: iterates, Target: need[Stmt](p)}
	case t.Accept("RETURN"):
		return &Return{p.expression(t.Until(";"))}
	case t.Accept("OPEN"):
		return p.open(need[*Cursor](p))
	case t.Accept("CLOSE"):
		return &Close{need[*Cursor](p)}
	case t.Accept("FETCH"):
		return p.fetch()
	case t.Is("SIGNAL", "RESIGNAL"):
		return p.signal()
	case t.Accept("GET"):
		return p.getDiagnostics()
	case t.Is("SET"):
		return p.set()
	case t.Accept("FOR"):
		return p.forLoop(label)
	case t.Is("XA", "GOTO"):
		p.refuse("the statement %s", t.At(0).Word)
		return nil
	}
	return p.plain(p.text(t.Until(";")))
}

// endLabel consumes the label that may follow END.
func (p *parser) endLabel() {
	if p.tokens.At(0).Name != "" {
		p.tokens.Next()
	}
}

func (p *parser) block(label string) Stmt {
	b := &Block{}
	p.names = append(p.names, declared{label, Stmt(b)})
	p.tokens.Accept("NOT", "ATOMIC")
	for p.tokens.Accept("DECLARE") {
		p.declaration(b)
		p.expect(";")
	}
	b.Body = p.statements("END")
	p.expect("END")
	p.endLabel()
	return b
}

func (p *parser) loop(label string) Stmt {
	l := &Loop{}
	p.names = append(p.names, declared{label, Stmt(l)})
	kind := p.tokens.Next().Word
	if kind == "WHILE" {
		l.While = p.expression(p.tokens.Through("DO"))
	}
	l.Body = p.statements("END", "UNTIL")
	if kind == "REPEAT" {
		p.expect("UNTIL")
		l.Until = p.expression(p.tokens.Until("END"))
	}
	p.expect("END", kind)
	p.endLabel()
	return l
}

// conditional parses the branches of IF or CASE, starting at the first condition.
func (p *parser) conditional(x *If, nextBranch, kind string) Stmt {
	for more := true; more; more = p.tokens.Accept(nextBranch) {
		condition := p.expression(p.tokens.Through("THEN"))
		x.Branches = append(x.Branches, Branch{condition, p.statements(nextBranch, "ELSE", "END")})
	}
	if p.tokens.Accept("ELSE") {
		x.Else, x.NeedsMatch = p.statements("END"), false
	}
	p.expect("END", kind)
	return x
}

func (p *parser) declaration(b *Block) {
	t := &p.tokens
	switch t.At(1).Word {
	case "HANDLER":
		h := &Handler{Exits: t.Is("EXIT")}
		t.Take(2)
		p.expect("FOR")
		for more := true; more; more = t.Accept(",") {
			h.Conditions = append(h.Conditions, p.match())
		}
		h.Body = p.statement()
		b.Handlers, p.out.HasHandlers = append(b.Handlers, h), true
	case "CONDITION":
		name := t.Take(2)[0].Name
		p.expect("FOR")
		p.names = append(p.names, declared{name, p.match()})
	case "CURSOR":
		name := t.Take(2)[0].Name
		outer := len(p.names)
		params := p.typedNames(t.Group())
		p.expect("FOR")
		c := p.cursor(t.Until(";"))
		c.Params, p.names = params, p.names[:outer]
		b.Cursors, p.names = append(b.Cursors, c), append(p.names, declared{name, c})
	default:
		b.Declarations = append(b.Declarations, p.variables(t.Until(";")))
	}
}

func (p *parser) cursor(query parse.Cursor) *Cursor {
	c := &Cursor{Index: p.out.Cursors, Query: p.sql(p.text(query))}
	if _, isQuery := c.Query.Tree.(parse.Query); !isQuery {
		p.refuse("a cursor for %.40q", c.Query.Text)
	}
	p.out.Cursors++
	return c
}

// variables parses DECLARE for variables.
func (p *parser) variables(t parse.Cursor) (d Declaration) {
	var names []string
	for more := true; more; more = t.Accept(",") {
		names = append(names, t.Next().Name)
	}
	if t.Accept("ROW") {
		for _, name := range names {
			d.Variables = append(d.Variables, p.rowVariable(name, t)...)
		}
		return d
	}
	typ := p.dataType(t.Through("DEFAULT"))
	// The new variables hide outer ones only after their default.
	if !t.Empty() {
		d.Default = p.expression(t)
	}
	for _, name := range names {
		d.Variables = append(d.Variables, p.declare(name, typ))
	}
	return d
}

func (p *parser) dataType(t parse.Cursor) *catalog.Type {
	if p.db == nil {
		typ := &catalog.Type{Base: strings.ToLower(t.At(0).Word)}
		if t.At(1).Word == "(" {
			typ.Length, _ = strconv.Atoi(string(t.At(2).Text(p.src))) // 0 for a list of values
		}
		return typ
	}
	if t.Accept("TYPE", "OF") {
		return p.anchoredType(t)
	}
	text := []byte("CREATE TABLE t (c " + t.Text(p.src) + ")")
	tree, _ := parse.Parse(text, p.out.Mode) // an error leaves no definition
	var defs []*parse.ColumnDef
	if x, ok := tree.(*parse.DDLStmt); ok && x.Table != nil && len(x.Opaque) == 0 {
		defs = parse.ElementsOf[*parse.ColumnDef](x.Table.Elements)
	}
	if len(defs) != 1 || t.Is("ROW") {
		p.refuse("a variable of the type %.40s", t.Text(p.src))
		return &catalog.Type{}
	}
	typ := p.db.TypeOf(parse.NewSource(text, p.out.Mode), defs[0], cmp.Or(p.charsets.Database, p.db.Collation))
	return new(withImplicitSize(typ, p.out.Mode.MariaDB))
}

// withImplicitSize returns a declared type as a server describes it.
func withImplicitSize(t catalog.Type, mariaDB bool) catalog.Type {
	const floatBits = 24
	hasOnlyPrecision := t.Base == "float" && t.Length > 0 && !strings.Contains(t.SQL, ",")
	switch {
	case t.Base == "json" && mariaDB:
		return catalog.ParseType("longtext", "utf8mb4_bin")
	case hasOnlyPrecision && t.Length > floatBits:
		return catalog.ParseType("double", "")
	case hasOnlyPrecision:
		return catalog.ParseType("float", "")
	case strings.Contains(t.SQL, "("):
	case t.Kind == value.KindDecimal:
		t.Length = 10
	case t.Base == "char", t.Base == "binary", t.Base == "bit":
		t.Length = 1
	}
	return t
}

// match parses a condition of a handler, or the value of a named condition.
func (p *parser) match() Match {
	t := &p.tokens
	switch {
	case t.Accept("SQLSTATE"):
		t.Accept("VALUE")
		return Match{State: t.Next().Value}
	case t.Accept("SQLWARNING"):
		return Match{Class: Warnings}
	case t.Accept("NOT", "FOUND"):
		return Match{Class: NotFound}
	case t.Accept("SQLEXCEPTION"):
		return Match{Class: Exceptions}
	case t.At(0).Kind == parse.LexNumber:
		number, err := strconv.ParseUint(string(t.At(0).Text(p.src)), 0, 16)
		if err != nil {
			p.unexpected()
		}
		t.Next()
		return Match{Errno: uint16(number)}
	}
	return need[Match](p)
}

func (p *parser) fetch() Stmt {
	if p.tokens.Starts("GROUP", "NEXT") {
		p.refuse("an aggregate function")
	}
	_ = p.tokens.Accept("NEXT", "FROM") || p.tokens.Accept("FROM")
	f := &Fetch{Cursor: need[*Cursor](p)}
	p.expect("INTO")
	for _, name := range p.tokens.Until(";").Items() {
		f.Into = append(f.Into, p.receivers(name)...)
	}
	if p.err == nil {
		f.Cursor.Fetches = append(f.Cursor.Fetches, f.Into)
	}
	return f
}

func (p *parser) signal() Stmt {
	p.out.runsStatements = true
	t := &p.tokens
	s := &Signal{Resignals: t.Next().Word == "RESIGNAL"}
	if !t.Empty() && !t.Is("SET", ";") {
		s.State = p.match().State
	}
	if len(s.State) != 5 && (s.State != "" || !s.Resignals) {
		p.unexpected()
	}
	if t.Accept("SET") {
		// The gateway reads the items as text, so their collation cannot matter.
		defer func(uses bool) { p.out.UsesCollation = uses }(p.out.UsesCollation)
		for _, item := range t.Until(";").Items() {
			name := item.Take(2).At(0).Word
			s.Items = append(s.Items, SignalItem{name, p.expression(item)})
		}
	}
	return s
}

func (p *parser) getDiagnostics() Stmt {
	t := &p.tokens
	g := &GetDiagnostics{Stacked: t.Accept("STACKED")}
	t.Accept("CURRENT")
	p.expect("DIAGNOSTICS")
	if t.Accept("CONDITION") {
		g.Number = p.expression(t.Take(1))
	}
	for _, item := range t.Until(";").Items() {
		if len(item) != 3 {
			p.refuse("the item %.40q of GET DIAGNOSTICS", item.Text(p.src))
			return nil
		}
		// A shard counts only its own rows, and SHOW WARNINGS lacks the item.
		if item[2].Word == "ROW_NUMBER" {
			p.refuse("the item ROW_NUMBER of GET DIAGNOSTICS")
		}
		p.out.ReadsConditions = p.out.ReadsConditions || item[2].Word != "ROW_COUNT"
		g.Items = append(g.Items, DiagnosticsItem{p.target(item[0]), item[2].Word})
	}
	return g
}

func (p *parser) target(t parse.Lexeme) Target {
	if t.Variable != "" {
		return Target{User: t.Variable}
	}
	return Target{Variable: p.assignable(p.variable("", t.Name), t.Name)}
}

// assignable returns v, the result of looking up the target of an assignment, unless it is nil.
func (p *parser) assignable(v *Variable, name string) *Variable {
	if v == nil && p.db == nil { // the server has accepted it, so it is a parameter
		return &Variable{Name: name, Type: &catalog.Type{}}
	}
	if v == nil {
		p.refuse("an assignment to %.40q", name)
	}
	return v
}

// set parses SET. In stored code, each assignment is a statement of its own.
func (p *parser) set() Stmt {
	all := p.tokens.Until(";")
	assignments := all[1:]
	isAssignment := assignments.At(1).Word == "=" || assignments.At(1).Word == ":="
	hasOtherForm := assignments.Is("NAMES", "CHARACTER", "CHARSET", "STATEMENT", "TRANSACTION", "PASSWORD", "ROLE",
		"DEFAULT") || assignments.At(1).Word == "TRANSACTION"
	if hasOtherForm && !isAssignment {
		return p.plain(p.text(all))
	}
	var list List
	for _, item := range assignments.Items() {
		value := item
		name := value.Through("=", ":=")
		var v *Variable
		switch {
		case len(name) == 1 && name[0].Name != "":
			v = p.variable("", name[0].Name)
		case len(name) == 3 && name[1].Word == ".":
			v = p.variable(name[0].Name, name[2].Name)
		}
		if v == nil {
			list = append(list, p.plain("SET "+p.text(item)))
			continue
		}
		if len(value) == 1 && value.Is("DEFAULT") {
			p.refuse("SET %s = DEFAULT", v.Name)
		}
		list = append(list, &Assign{v, p.expression(value)})
	}
	return list
}

func (p *parser) plain(text string) Stmt {
	p.out.runsStatements = true
	s := p.sql(text)
	switch x := s.Tree.(type) {
	case parse.Query:
		if into := intoOf(x); into != nil {
			return p.selectInto(s, into)
		}
		p.out.ReturnsRows = true
	case *parse.ShowStmt, *parse.ExplainStmt:
		p.out.ReturnsRows = true
	}
	return &Plain{s}
}

// intoOf returns the INTO clause of a query, or nil. It can be part of the last SELECT of a UNION.
func intoOf(q parse.Query) *parse.Into {
	if into := semantics.ClausesOf(q).Into; into != nil {
		return into
	}
	switch x := q.(type) {
	case *parse.SetOpStmt:
		return intoOf(x.Right)
	case *parse.ParenQuery:
		return intoOf(x.Query)
	}
	return nil
}

func (p *parser) selectInto(s *SQL, into *parse.Into) Stmt {
	names := parse.Lexemes(into.Text(s.Text), p.out.Mode)[1:].Items()
	if into.File || len(names) == len(into.Vars) {
		return &Plain{s}
	}
	x := &SelectInto{Query: p.sql(string(s.Text[:into.Start]) + " " + string(s.Text[into.End:]))}
	if _, isQuery := x.Query.Tree.(parse.Query); !isQuery {
		p.refuse("the statement %.40q", s.Text)
	}
	for _, name := range names {
		if user := name.At(0).Variable; user != "" {
			x.Into = append(x.Into, Target{User: user})
			continue
		}
		for _, v := range p.receivers(name) {
			x.Into = append(x.Into, Target{Variable: v})
		}
	}
	return x
}
