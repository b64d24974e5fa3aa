package coderegistry

import (
	"cmp"
	"context"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Statement is a CREATE or ALTER of a procedure or an event, with its original body.
type Statement struct {
	// Database is that of the object. RenameTo is its new one, and may be empty.
	Database, RenameTo string
	SQL                []byte
	Tree               *parse.DDLStmt
	Mode               parse.Mode
	// Charset is the character_set_client of SQL.
	Charset string
	// Definer is the server account that runs the statement, with or without its host.
	Definer string
}

// Concerns reports whether a statement, which may be nil, must be passed to Register.
func Concerns(x *parse.DDLStmt) bool {
	if x == nil || x.Stored == nil {
		return false
	}
	defines := x.Verb == "CREATE" || x.Verb == "ALTER"
	return defines && (x.Object == catalog.Procedure || x.Object == catalog.Event)
}

func (st Statement) source() source {
	s := source{text: st.SQL, body: st.Tree.Stored.Body, mode: st.Mode}
	for _, p := range st.Tree.Stored.Params {
		s.params = append(s.params, p.Def.Name.Name)
	}
	return s
}

// security returns "INVOKER", "DEFINER", or "" if the statement has no such clause.
func (st Statement) security() string {
	return strings.ToUpper(st.Tree.Stored.Options.Value("SQL SECURITY"))
}

// Register must precede an authorized statement for which Concerns is true. It takes the code from
// the statement, and never from a server.
func Register(ctx context.Context, t *topo.Topo, st Statement) error {
	x := st.Tree
	kind, name := x.Object, x.Name.Name.Name
	key := keyOf(cmp.Or(st.RenameTo, st.Database), kind, cmp.Or(x.Stored.RenameTo.Name.Name, name))
	if x.Verb == "CREATE" || ddl.DefinesEventBody(x) {
		code := st.source().digestToRegister(st.Charset)
		return add(ctx, t, key, []version{{code, accountOf(st.Definer), st.security() == "INVOKER"}})
	}

	// The statement keeps the body, which can be that of any known version.
	kv, err := read(ctx, t, keyOf(st.Database, kind, name))
	if err != nil {
		return err
	}
	versions := decode(kv.Value)
	for i := range versions {
		switch {
		case kind == catalog.Event: // every ALTER EVENT makes its user the definer
			versions[i].Account = accountOf(st.Definer)
		case st.security() != "":
			versions[i].Invoker = st.security() == "INVOKER"
		}
	}
	return add(ctx, t, key, versions)
}

// statementOf returns the statement that creates an object, and false if that is neither a
// procedure nor an event, or cannot be parsed.
func statementOf(database string, o *tabletv1.StoredObject) (Statement, bool) {
	mode := parse.Mode{MariaDB: true, Version: parse.AnyVersion}.WithSQLMode(o.GetSqlMode())
	tree := parse.ParseHeader(o.GetSql(), mode)
	// MariaDB has removed its own executable comments, so any that remain are comments on MySQL.
	mode.MariaDB = false
	st := Statement{
		Database: database, SQL: o.GetSql(), Tree: tree, Mode: mode,
		Charset: o.GetCharacterSetClient(), Definer: o.GetDefiner(),
	}
	return st, Concerns(st.Tree)
}

// RegisterObjects registers the procedures and events among objects that an agent has read. It
// thereby trusts that agent, so only an operator's command to copy or adopt them may lead here.
func RegisterObjects(ctx context.Context, t *topo.Topo, database string, objects []*tabletv1.StoredObject) error {
	for _, o := range objects {
		if st, ok := statementOf(database, o); ok {
			if err := Register(ctx, t, st); err != nil {
				return err
			}
		}
	}
	return nil
}

// CheckObject is Check for a procedure or an event that an agent has read.
func (r *Registry) CheckObject(ctx context.Context, database string, o *tabletv1.StoredObject) error {
	st, ok := statementOf(database, o)
	if !ok {
		return errcode.New(errcode.UnregisteredCode, strings.ToLower(o.GetKind())+" "+database+"."+o.GetName())
	}
	versions := versionsOf(st.source(), st.Definer, st.security() == "INVOKER")
	return r.check(ctx, database, o.GetKind(), o.GetName(), versions)
}
