package ddl

// Servers replicate DDL as text. This file keeps a replica from running it differently.

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/misread"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// PrepareForLog returns a text that must replace that of q, or nil. It may also change the
// session's character set until the statement ends. It accepts statements of any kind.
func (r *Runner) PrepareForLog(q Statement) ([]byte, error) {
	resolved, err := misread.Resolve(q.Tree, q.SQL, r.back.Mode)
	if resolved != nil || err != nil {
		return resolved, err
	}
	if !r.client().IsUTF8 && misread.NeedsUTF8(q.Tree, q.SQL) {
		return nil, r.vars.OverrideWithUTF8()
	}
	return nil, nil
}

func (r *Runner) client() misread.Client {
	return misread.Client{Mode: r.back.Mode, IsUTF8: strings.HasPrefix(r.back.Settings.Charset(), "utf8")}
}

// checkLogged refuses, for every user, a statement that would have another effect on a replica.
func (r *Runner) checkLogged(q Statement) error {
	if err := misread.Check(q.Tree, q.SQL, r.client()); err != nil {
		return err
	}
	x := sqlddl.Of(q.Tree)
	switch {
	case x == nil, x.Temporary, x.Object != "TABLE" && x.Object != "INDEX":
	case x.Verb == "RENAME" && r.back.Mode.MariaDB:
		return r.checkRename(x)
	case x.Verb == "CREATE", x.Verb == "ALTER":
		return r.vars.CheckUnlogged(misread.DefinitionTokens(x, q.SQL, r.back.Mode))
	}
	return nil
}

// checkRename refuses to rename a temporary table together with a permanent one. MariaDB would log
// the whole statement, although its replicas have no temporary tables.
func (r *Runner) checkRename(x *parse.DDLStmt) error {
	if !r.back.Tx.HasCreatedTemporary() {
		return nil
	}
	var newNames []grant.Object
	var hasTemporary, hasPermanent bool
	for pair := range slices.Chunk(x.Tables, 2) {
		if old := r.objectOf(pair[0]); !slices.Contains(newNames, old) {
			mayBeTemporary := r.session.MayBeTemporary(old)
			hasTemporary = hasTemporary || mayBeTemporary
			hasPermanent = hasPermanent || !mayBeTemporary
		}
		newNames = append(newNames, r.objectOf(pair[len(pair)-1]))
	}
	if hasTemporary && hasPermanent {
		return errcode.New(errcode.MisreadByReplicas, "renaming a temporary table together with another table",
			"rename it in a statement of its own")
	}
	return nil
}

func (r *Runner) objectOf(table parse.TableName) grant.Object {
	return grant.Object{Database: cmp.Or(table.Schema.Name, r.back.Route.Scope.Database), Table: table.Name.Name}
}

// checkUntrusted refuses a statement with which a user could make the replicas run DDL that no
// server has checked against its grants.
func (r *Runner) checkUntrusted(q Statement) error {
	if global := r.meta.Grants().Global(); global.Has(grant.ShardAdmin) || global.Has(grant.GlobalLevel) {
		return nil
	}
	return misread.CheckUntrusted(q.Tree, q.SQL, r.client())
}
