package ddl

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// ErrDirect means that a statement rewrites no rows, so that it runs directly under any strategy.
var ErrDirect = errors.New("the statement does not alter the definition of one table")

// Alter is an ALTER TABLE, CREATE INDEX or DROP INDEX that can run on a shadow table.
type Alter struct {
	Stmt *parse.DDLStmt
	// Schema is "" unless the table name is qualified.
	Schema, Table string
	// Moves is true if the statement has only SHARD BY. The other fields are then empty.
	Moves bool
	// Renamed maps old column names to new ones. Dropped lists the dropped columns, and Constraints
	// the checks and foreign keys that the statement names. All old names are in lower case.
	Renamed              map[string]string
	Dropped, Constraints []string
	// Repartitions is true if the statement changes the partitions or removes them.
	Repartitions bool
	// ChangesForeignKeys is true if it adds a foreign key or has a DROP FOREIGN KEY clause. Parents
	// lists the tables to which the new keys refer.
	ChangesForeignKeys bool
	Parents            []parse.TableName

	src         parse.Source
	clauses     []parse.AlterClause // without ALGORITHM and LOCK
	methods     []*parse.MethodClause
	constraints []parse.Ident
}

// Refuse returns the error for a statement that cannot run online.
func Refuse(reason string) error { return errcode.New(errcode.NotOnline, reason) }

// CommonSettings returns the settings that each shard has reported for a schema change, or an error
// if they differ. The settings decide how values are converted, so no shard may choose another's.
func CommonSettings[T comparable](reported []T) (common T, _ error) {
	for i, settings := range reported {
		if i > 0 && settings != common {
			return common, errcode.Refused("the shards have different defaults for sql_mode or time_zone; " +
				"set both in the session, or make the servers' options agree")
		}
		common = settings
	}
	return common, nil
}

// ParseAlter parses and analyzes one statement. See AlterOf for the errors.
func ParseAlter(sql string, mode parse.Mode) (*Alter, error) {
	src := []byte(sql)
	stmt, err := parse.Parse(src, mode)
	if err == nil {
		return AlterOf(src, stmt, mode)
	}
	if header := parse.ParseHeader(src, mode); header == nil || !AltersTable(header) {
		return nil, ErrDirect
	}
	return nil, Refuse("it is not one valid statement in UTF-8")
}

// AlterOf analyzes the statement that was parsed from src. It returns ErrDirect for statements such
// as CREATE TABLE and DROP PARTITION, and errcode.NotOnline for those that a shadow table cannot
// carry out. That includes opaque syntax, because an agent runs the clauses with its own
// privileges.
func AlterOf(src []byte, stmt parse.Statement, mode parse.Mode) (*Alter, error) {
	x, ok := stmt.(*parse.DDLStmt)
	switch {
	case !ok || !AltersTable(x):
		return nil, ErrDirect
	case x.Ignore:
		return nil, Refuse("ALTER IGNORE TABLE discards rows")
	case x.OrReplace:
		return nil, Refuse("CREATE OR REPLACE INDEX must be written as ALTER TABLE")
	case !utf8.Valid(src):
		return nil, Refuse("it is not one valid statement in UTF-8")
	}
	a := &Alter{
		Stmt: x, Schema: x.Tables[0].Schema.Name, Table: x.Tables[0].Name.Name, Renamed: map[string]string{},
		src: parse.NewSource(slices.Clone(src), mode),
	}
	var direct []string
	onlyDropsForeignKeys := true
	for _, clause := range x.Clauses {
		if method, isMethod := clause.(*parse.MethodClause); isMethod {
			a.methods = append(a.methods, method)
			continue // the workflow chooses the algorithm
		}
		if name := directClause(clause); name != "" {
			direct = append(direct, name)
			continue
		}
		drop, isDrop := clause.(*parse.DropClause)
		onlyDropsForeignKeys = onlyDropsForeignKeys && isDrop && drop.Part == parse.PartForeignKey
		a.add(clause)
	}
	switch {
	case OnlyMoves(x):
		return &Alter{Stmt: x, Schema: a.Schema, Table: a.Table, Moves: true, src: a.src}, nil
	case onlyDropsForeignKeys: // that includes a statement without any clause for a shadow table
		return nil, ErrDirect
	case len(direct) > 0:
		return nil, Refuse(direct[0] + " needs a statement of its own")
	}
	if reason := a.obstacle(); reason != "" {
		return nil, Refuse(reason)
	}
	for _, check := range parse.ElementsOf[*parse.CheckDef](x.Elements()) {
		a.noteConstraint(check.Name)
	}
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		a.ChangesForeignKeys = true
		a.Parents = append(a.Parents, key.Parent)
		a.noteConstraint(key.Name)
	}
	return a, nil
}

// OnlyMoves reports whether a statement is ALTER TABLE with SHARD BY and no other change.
func OnlyMoves(x *parse.DDLStmt) bool {
	if x.ShardBy == nil || x.Verb != "ALTER" || len(x.Opaque) > 0 {
		return false
	}
	return !slices.ContainsFunc(x.Clauses, func(clause parse.AlterClause) bool {
		_, isMethod := clause.(*parse.MethodClause)
		return !isMethod
	})
}

// Tables returns Table, followed by the further tables of a SHARD BY.
func (a *Alter) Tables() []string {
	names := []string{a.Table}
	if a.Moves {
		for _, t := range a.Stmt.Tables[1:] {
			names = append(names, t.Name.Name)
		}
	}
	return names
}

// MoveSQL returns the statement that moves only Tables()[i]. Moves must be true.
func (a *Alter) MoveSQL(i int) string {
	x, sql := a.Stmt, string(a.src.Bytes)
	if len(x.ShardBy) == 1 { // its clause can be in a comment, anywhere
		return sql
	}
	return sql[:x.Tables[0].Start] + sql[x.Tables[i].Start:x.ShardBy[i].End]
}

// directClause names a clause that only changes metadata or discards data, or returns "".
func directClause(clause parse.AlterClause) string {
	switch c := clause.(type) {
	case *parse.PartitionClause:
		copiesRows := slices.Contains([]string{"REORGANIZE", "COALESCE", "REBUILD", "OPTIMIZE"}, c.Verb)
		if !copiesRows {
			return c.Verb + " PARTITION"
		}
	case *parse.CommandClause:
		switch c.Name {
		case "ENABLE KEYS", "DISABLE KEYS", "DISCARD TABLESPACE", "IMPORT TABLESPACE":
			return c.Name
		}
	case *parse.RenameTableClause:
		return "renaming the table"
	}
	return ""
}

// add records a clause for the shadow table.
func (a *Alter) add(clause parse.AlterClause) {
	a.clauses = append(a.clauses, clause)
	switch c := clause.(type) {
	case *parse.ChangeClause:
		if c.Old != c.Column.Name { // CHANGE, not MODIFY
			a.Renamed[strings.ToLower(c.Old.Name)] = c.Column.Name.Name
		}
	case *parse.RenameClause:
		if c.Part == parse.PartColumn {
			a.Renamed[strings.ToLower(c.Old.Name)] = c.New.Name
		}
	case *parse.DropClause:
		switch c.Part {
		case parse.PartColumn:
			a.Dropped = append(a.Dropped, strings.ToLower(c.Name.Name))
		case parse.PartCheck, parse.PartConstraint:
			a.noteConstraint(c.Name)
		case parse.PartForeignKey:
			a.ChangesForeignKeys = true
			a.noteConstraint(c.Name)
		}
	case *parse.SetClause:
		if c.Part == parse.PartCheck || c.Part == parse.PartConstraint {
			a.noteConstraint(c.Name)
		}
	case *parse.PartitionClause:
		a.Repartitions = true
	}
	a.Repartitions = a.Repartitions || endsStatement(clause)
}

func (a *Alter) noteConstraint(name parse.Ident) {
	if name.Name != "" {
		a.constraints = append(a.constraints, name)
		a.Constraints = append(a.Constraints, strings.ToLower(name.Name))
	}
}

// endsStatement reports whether a clause is PARTITION BY or REMOVE PARTITIONING, which follow the
// other clauses without a comma.
func endsStatement(clause parse.AlterClause) bool {
	_, partitions := clause.(*parse.Partitioning)
	command, isCommand := clause.(*parse.CommandClause)
	return partitions || isCommand && command.Name == "REMOVE PARTITIONING"
}

// obstacle returns what a shadow table cannot check, or what refers to other objects, or "".
func (a *Alter) obstacle() string {
	x := a.Stmt
	options := StorageOptions(x)
	switch {
	case len(x.Opaque) > 0:
		return fmt.Sprintf("the syntax %.60q is invalid, or unknown to Pelorus", a.src.Text(x.Opaque[0]))
	case options.Get("DATA DIRECTORY") != nil:
		return "DATA DIRECTORY is not allowed"
	case options.Get("INDEX DIRECTORY") != nil:
		return "INDEX DIRECTORY is not allowed"
	case changesVersioning(x):
		return "system versioning cannot be added to or removed from a shadow table"
	case options.Get("UNION") != nil:
		return "only InnoDB tables are supported"
	}
	// The copy would evaluate it in the agent's session, with the agent's privileges.
	if n := FindImpure(x.Exprs(), props.SessionDependent|props.Sequence); n != nil {
		return "a copy cannot evaluate " + a.src.Text(n) + " for the user who has submitted it"
	}
	return ""
}

// Methods returns the ALGORITHM and LOCK clauses, as a prefix for the result of Clauses.
func (a *Alter) Methods() string {
	var b strings.Builder
	for _, m := range a.methods {
		b.WriteString(a.src.Text(m) + ", ")
	}
	if b.Len() > 0 && endsStatement(a.clauses[0]) {
		return strings.TrimSuffix(b.String(), ", ") + " "
	}
	return b.String()
}

// ForbidsBlocking reports whether the statement has LOCK = NONE.
func (a *Alter) ForbidsBlocking() bool { return Method(a.Stmt, "LOCK") == "NONE" }

// Method returns the value of a statement's ALGORITHM or LOCK clause, in upper case. As on a
// server, the last clause counts, and the value is "DEFAULT" if there is none.
func Method(x *parse.DDLStmt, name string) string {
	for _, clause := range slices.Backward(x.Clauses) {
		if method, ok := clause.(*parse.MethodClause); ok && method.Name == name {
			return method.Value
		}
	}
	return "DEFAULT"
}

// Clauses returns the clauses for an ALTER TABLE of a table, which may be a copy of a.Table. It
// leaves out comments, ALGORITHM and LOCK, and the databases of a.Parents. constraints maps
// lower-case constraint names to replacements, and may be nil.
func (a *Alter) Clauses(table string, constraints map[string]string) string {
	replacements := map[int]string{} // by the offset of the token
	for _, parent := range a.Parents {
		// The servers may know the database by another name.
		for _, t := range a.src.Tokens.Within(parse.Span{Start: parent.Start, End: parent.Name.Start}) {
			replacements[t.Start] = ""
		}
		if parent.Name.Name == a.Table && table != a.Table {
			replacements[parent.Name.Start] = value.Ident(table)
		}
	}
	for _, name := range a.constraints {
		if to := constraints[strings.ToLower(name.Name)]; to != "" {
			replacements[name.Start] = value.Ident(to)
		}
	}
	var b strings.Builder
	for n, clause := range a.clauses {
		switch {
		case n > 0 && endsStatement(clause):
			b.WriteString(" ")
		case n > 0:
			b.WriteString(", ")
		}
		if add, ok := clause.(*parse.AddClause); ok && a.Stmt.Object == "INDEX" {
			b.WriteString(a.addIndexClause(add.Elements[0].(*parse.IndexDef)))
			continue
		}
		tokens := a.src.Tokens.Within(clause.Range())
		for i, t := range tokens {
			b.WriteString(tokens.SpaceBefore(i))
			if to, ok := replacements[t.Start]; ok {
				b.WriteString(to)
			} else {
				b.Write(t.Text(a.src.Bytes))
			}
		}
	}
	return b.String()
}

// addIndexClause returns the clause for the index of CREATE INDEX, whose span includes ON table.
func (a *Alter) addIndexClause(index *parse.IndexDef) string {
	head := a.src.Tokens.Within(parse.Span{Start: index.Start, End: a.Stmt.Tables[0].Start})
	words := []string{"ADD", head[:len(head)-1].Text(a.src.Bytes), a.src.Text(index.PartsSpan)}
	for _, o := range index.Options {
		if o.Start >= index.PartsSpan.End {
			words = append(words, a.src.Text(o))
		}
	}
	return strings.Join(words, " ")
}
