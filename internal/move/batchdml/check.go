// Package batchdml decides whether a DELETE or UPDATE keeps its meaning when it is divided into
// ranges of a key, and builds the statements for those ranges. See docs/design/batches.md.
package batchdml

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Refuse returns errcode.NotBatchable with a reason.
func Refuse(format string, args ...any) error {
	return errcode.New(errcode.NotBatchable, fmt.Sprintf(format, args...))
}

// Statement is a write that Check has accepted. It is immutable.
type Statement struct {
	// Verb is "DELETE" or "UPDATE".
	Verb string
	// Target is the table that the statement changes. The key of Table is the scan key.
	Target *vschema.Table
	Table  *move.Table

	sql    []byte
	tree   parse.Statement
	ref    *parse.TableRef
	where  parse.Expr
	set    []parse.Assignment
	clocks []*parse.FuncCall
}

// Check returns errcode.NotBatchable unless tree, which was parsed from sql, is known to be safe.
// The user must be authorized for it, because the error names other objects. padsChars says whether
// the session's sql_mode has PAD_CHAR_TO_FULL_LENGTH. databases are those of the plan.
func Check(env plan.Env, sql []byte, tree parse.Statement, padsChars bool, databases []string) (*Statement, error) {
	s := &Statement{sql: sql, tree: tree}
	if err := s.readClauses(); err != nil {
		return nil, err
	}
	target, def, err := resolve(env, s.ref)
	if err != nil {
		return nil, err
	}
	s.Target = target
	// A trigger has the same effects wherever it runs, but the checks follow only those of servers.
	firesInGateway := def.FiresInGateway(s.Verb)
	if firesInGateway && def.Drift != nil {
		return nil, Refuse("the shards have different definitions of table %s; see `pelorus doctor`", def.Name)
	}
	if database := target.Database.Name; env.Catalog.Database(database).HasGatewayTriggers() {
		schema := constraint.Schema{VSchema: env.VSchema, Catalog: env.Catalog, Mode: env.Mode}
		env.Catalog = schema.WithServerTriggers(database, schema.InertTables(database)).Catalog
		def = env.Catalog.Table(database, target.Name)
	}
	if err := s.chooseKey(env, def, padsChars); err != nil {
		return nil, err
	}
	p := env.Props().Derive(props.Statement{
		Src: sql, Tree: tree, Class: props.Write, Tables: []string{target.String()}, Database: target.Database.Name,
	})
	// The analysis follows neither other keyspaces, nor the inert triggers of other databases.
	if firesInGateway && len(p.Elsewhere) > 0 {
		return nil, Refuse("gateways fire the triggers of table %s, and its code uses another database", def.Name)
	}
	if p.Nontransactional.Table != "" {
		return nil, Refuse("table %s has no transactions", p.Nontransactional.Table)
	}
	if usesSession(p.Effects) {
		return nil, Refuse("it or its stored code uses user variables or other state of the session")
	}
	changed, err := s.changedTables(env, p, databases)
	if err != nil {
		return nil, err
	}
	if err := s.checkExpressions(env, changed); err != nil || s.Verb == "DELETE" {
		return s, err
	}
	return s, NewGuard(env, target.Database.Name, target.Name).checkCode(env)
}

// usesSession allows LAST_INSERT_ID(), with which a trigger refers to a row that it has added.
func usesSession(e *props.Effects) bool {
	if e == nil {
		return false
	}
	usesVariables := len(e.Variables)+len(e.Settings) > 0 || e.Dynamic || e.ReadsAll
	keepsObjects := e.Locks || e.TempTables || e.Unavailable != ""
	return usesVariables || keepsObjects
}

func (s *Statement) readClauses() error {
	var tables []parse.TableExpr
	var isOrdered, hasOtherClauses bool
	switch x := s.tree.(type) {
	case *parse.DeleteStmt:
		s.Verb, s.where, tables = "DELETE", x.Where, x.From
		isOrdered = x.Limit != nil || len(x.OrderBy) > 0
		hasOtherClauses = x.With != nil || len(x.Returning) > 0 || x.History
	case *parse.UpdateStmt:
		s.Verb, s.where, tables = "UPDATE", x.Where, slices.Concat(x.Tables, x.From)
		s.set = x.Set
		isOrdered = x.Limit != nil || len(x.OrderBy) > 0
		hasOtherClauses = x.With != nil || len(x.Returning) > 0
	default:
		return Refuse("it is neither a DELETE nor an UPDATE")
	}
	if len(tables) == 1 {
		s.ref, _ = tables[0].(*parse.TableRef)
	}
	switch {
	case s.ref == nil:
		return Refuse("it must name one table; write a join as a subquery")
	case isOrdered:
		return Refuse("it has ORDER BY or LIMIT; BATCH LIMIT n sets the size of the batches")
	case hasOtherClauses, s.ref.Extra.End > s.ref.Extra.Start:
		return Refuse("it has WITH, RETURNING, HISTORY, PARTITION or FOR PORTION OF")
	}
	return nil
}

func resolve(env plan.Env, ref *parse.TableRef) (*vschema.Table, *catalog.Table, error) {
	if t, err := env.VSchema.FindTable(env.Database, ref.Table.Schema.Name, ref.Table.Name.Name); err == nil {
		t = cmp.Or(t.Source, t) // a copy changes with its source
		def := env.Catalog.Table(t.Database.Name, t.Name)
		if def != nil && def.View == nil && !def.Sequence {
			return t, def, nil
		}
	}
	return nil, nil, Refuse("%s does not exist or is not a base table", ref.Table.Name.Name)
}

// mayChange reports whether the statement can give a column of its table another value.
func (s *Statement) mayChange(env plan.Env, def *catalog.Table, name string) bool {
	c := def.Column(name)
	if len(s.set) == 0 || c == nil {
		return false
	}
	if c.Generated != "" {
		return slices.ContainsFunc(def.ColumnsIn(c.Generated), func(at int) bool {
			input := &def.Columns[at]
			return input.Generated != "" || s.mayChange(env, def, input.Name)
		})
	}
	assigns := func(a parse.Assignment) bool { return def.Column(a.Column.Name.Name) == c }
	return slices.ContainsFunc(s.set, assigns) || c.OnUpdate != "" || env.Props().TriggerAssigns(def, name)
}

func (s *Statement) chooseKey(env plan.Env, def *catalog.Table, padsChars bool) error {
	t, err := move.NewTable(s.Target.Database.Name, def)
	if err != nil {
		return err
	}
	if !t.HasKey() {
		return Refuse("table %s needs a primary or unique key without nullable, prefix or floating-point columns",
			def.Name)
	}
	for _, a := range s.set {
		// A server may know the column under a spelling that the catalog does not match.
		if def.Column(a.Column.Name.Name) == nil {
			return Refuse("table %s has no column %s", def.Name, a.Column.Name.Name)
		}
	}
	zone := env.Conversion.TimeZone
	isOffset := strings.HasPrefix(zone, "+") || strings.HasPrefix(zone, "-")
	isUTC := zone == "utc" || zone == "" && env.Catalog.Database(t.Database).UTC
	index := catalog.Index{Name: "PRIMARY", Unique: true}
	for i, name := range t.KeyColumns() {
		if s.mayChange(env, def, name) {
			return Refuse("it may change the key column %s, so that the scan would meet a row again", name)
		}
		// In these cases an index and a comparison order the values differently. Ranges of the
		// preceding columns still have each row once, even though those columns are not unique.
		c := def.Column(name)
		repeatsHour := c.Base == "timestamp" && !isOffset && !isUTC
		isAmbiguous := repeatsHour || padsChars && exact.ComparesPadding(&c.Type)
		if isAmbiguous && i == 0 {
			return Refuse("the key column %s needs a time_zone such as '+00:00', and an sql_mode without "+
				"PAD_CHAR_TO_FULL_LENGTH", name)
		}
		if isAmbiguous {
			break
		}
		index.Parts = append(index.Parts, catalog.IndexPart{Column: name, Descending: t.Descending()&(1<<i) != 0})
	}
	s.Table = t.WithKey(index)
	return nil
}

// changedTables returns the tables that a batch may change, also through triggers and cascades.
func (s *Statement) changedTables(
	env plan.Env, p props.Properties, databases []string,
) (map[*catalog.Table]bool, error) {
	own := env.Catalog.Table(s.Target.Database.Name, s.Target.Name)
	changed := map[*catalog.Table]bool{own: true}
	var refusal error
	var follow func(database string, t *catalog.Table)
	add := func(database, name string) {
		if t := env.Catalog.Table(database, name); t != nil && !changed[t] {
			changed[t] = true
			follow(database, t)
		}
	}
	follow = func(database string, parent *catalog.Table) {
		visit := func(childDatabase, child string, key *catalog.ForeignKey) {
			rules := []string{key.OnDelete, key.OnUpdate}
			isChanged := func(column string) bool { return s.mayChange(env, own, column) }
			switch {
			case parent != own:
			case s.Verb == "DELETE":
				rules = rules[:1]
			case slices.ContainsFunc(key.ParentColumns, isChanged):
				rules = rules[1:]
			default:
				return
			}
			if !slices.ContainsFunc(rules, catalog.ChangesChildren) {
				return
			}
			// A trigger that renumbers a parent could move rows ahead of the scan.
			comesBack := env.Catalog.Table(childDatabase, child) == own
			if comesBack && parent != own && catalog.ChangesChildren(key.OnUpdate) {
				refusal = Refuse("it may change table %s, whose updates cascade back through %s", parent.Name, key.Name)
			}
			// With ON DELETE SET NULL, "WHERE parent IS NULL" would go on to delete the children.
			if comesBack && slices.Contains(rules, "SET NULL") {
				if slices.ContainsFunc(key.Columns, func(column string) bool { return s.mayRead(own, column) }) {
					refusal = Refuse("it reads a column that the foreign key %s changes in other rows", key.Name)
				}
			}
			add(childDatabase, child)
		}
		for _, name := range databases {
			db := env.Catalog.Database(name)
			for _, t := range db.Tables() {
				for i := range t.ForeignKeys {
					key := &t.ForeignKeys[i]
					inDatabase := cmp.Or(key.ParentDatabase, db.DBName) == env.Catalog.Database(database).DBName
					if inDatabase && strings.EqualFold(key.ParentTable, parent.Name) {
						visit(db.Name, t.Name, key)
					}
				}
			}
		}
		if t, err := env.VSchema.FindTable(database, database, parent.Name); err == nil {
			for _, key := range t.Children {
				visit(key.Child.Database.Name, key.Child.Name, &key.ForeignKey)
			}
		}
	}
	follow(s.Target.Database.Name, own)
	for _, name := range p.Volatility.Written {
		database, table, _ := strings.Cut(name, ".")
		add(database, table)
	}
	// The analysis of triggers does not say what they write in other databases.
	for name := range p.Elsewhere {
		if db := env.Catalog.Database(name.Database); db != nil {
			for _, t := range db.Tables() {
				changed[t] = true
			}
		}
	}
	return changed, refusal
}

// mayRead reports whether the statement names a column of def, or any generated one.
func (s *Statement) mayRead(def *catalog.Table, name string) (found bool) {
	parse.Walk(s.tree, func(n parse.Node) bool {
		if ref, ok := n.(*parse.ColumnRef); ok {
			c := def.Column(ref.Name.Name)
			found = found || c != nil && c.Generated != ""
			found = found || strings.EqualFold(ref.Name.Name, name)
		}
		return !found
	})
	return found
}

// checkExpressions requires that no value depends on the earlier batches, or on the session.
func (s *Statement) checkExpressions(env plan.Env, changed map[*catalog.Table]bool) (err error) {
	subqueryEnd := 0
	parse.Walk(s.tree, func(n parse.Node) bool {
		if err != nil {
			return false
		}
		switch x := n.(type) {
		case *parse.Variable:
			err = Refuse("it uses the variable %s; write its value instead", x.Text(s.sql))
		case *parse.RawExpr, *parse.Match, *parse.TableStmt:
			err = Refuse("it has MATCH, TABLE or an expression that the gateway cannot analyze")
		case parse.Query:
			subqueryEnd = max(subqueryEnd, x.Range().End)
		case *parse.TableRef:
			var def *catalog.Table
			if _, def, err = resolve(env, x); x != s.ref && changed[def] {
				err = Refuse("a subquery reads table %s, which the batches change", def.Name)
			}
		case *parse.FuncCall:
			err = s.checkCall(env, x, x.Start < subqueryEnd, len(changed) > 1)
		}
		return true
	})
	return err
}

func (s *Statement) checkCall(env plan.Env, f *parse.FuncCall, isInSubquery, changesOthers bool) error {
	traits := props.Call(f)
	switch {
	case props.IsStored(f, env.Mode):
		// CanEvaluateFirst does not follow cascades.
		if changesOthers || !env.Props().CanEvaluateFirst(s.tree, s.sql) {
			return Refuse("the stored function %s may write, or read what the batches change", f.Name)
		}
	case traits.Is(props.Clock):
		s.clocks = append(s.clocks, f)
	case traits.Is(props.Generator):
		// A new value for each row is right. But each batch would restart the sequence of a seed,
		// and would get another result from a subquery.
		if isInSubquery || f.Name == "RAND" && len(f.Args) > 0 {
			return Refuse("%s() has a seed or is in a subquery", f.Name)
		}
	case traits.Is(props.LastStatement), !props.IsRepeatable(f.Name, traits):
		return Refuse("the result of %s() depends on the session or the server; write its value instead", f.Name)
	}
	return nil
}
