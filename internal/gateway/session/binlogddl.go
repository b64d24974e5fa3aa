package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// checkDDLForBinlog refuses DDL that the readers of a shard's binlog would misunderstand.
func (s *Session) checkDDLForBinlog(q *query) error {
	if err := s.checkCodeForBinlog(q); err != nil {
		return err
	}
	if q.plan.Class != plan.DDL || q.plan.Temporary {
		return nil
	}
	x := sqlddl.Of(q.tree)
	if x == nil {
		x = parse.ParseHeader(q.sql, s.back.Mode)
	}
	if x == nil {
		return nil
	}
	objects := sqlddl.Objects(x, s.back.Route.Scope.Database)
	if s.back.Route.Scope.Shard != "" {
		// An operator selects a shard in order to repair it, which may involve Pelorus' own tables.
		if !sqlddl.RemovesRows(x) || len(objects) == 0 {
			return nil
		}
		db := q.snap.Databases[objects[0].Database]
		if db == nil || len(db.Shards) == 1 || db.Shards[0].Keyspace.Binlog == nil {
			return nil
		}
		return errcode.New(errcode.Unsupported,
			"removing rows with DDL on one shard of a keyspace with a merged binlog",
			"its replicas would remove the rows of all shards; use DELETE")
	}

	// Backups, streams and binlog readers skip the objects with these names. An administrator may
	// drop those that a workflow has left behind, which hides nothing from them.
	onlyDropsReserved := x.Verb == "DROP" && !slices.ContainsFunc(objects, func(o sqlddl.Object) bool {
		return !isReservedName(o)
	})
	isCleanup := onlyDropsReserved && s.user.global.Has(grant.ShardAdmin)
	if i := slices.IndexFunc(objects, isReservedName); i >= 0 && !isCleanup {
		return errcode.New(errcode.ForbiddenObject, objects[i].Name)
	}
	return checkForeignKeyNames(x)
}

// checkForeignKeyNames refuses a foreign key that workflows would take for one that a migration is
// moving. They wait for such a key.
func checkForeignKeyNames(x *parse.DDLStmt) error {
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		for _, name := range []string{key.Name.Name, key.Index.Name, key.Parent.Name.Name} {
			if reserved.HasPrefix(name) {
				return errcode.New(errcode.ForbiddenObject, name)
			}
		}
	}
	return nil
}

func isReservedName(o sqlddl.Object) bool { return reserved.HasPrefix(o.Name) }

// checkCodeForBinlog refuses a view, stored code or a compound statement that uses a reserved name.
// No gateway sees the statements that such code runs later.
func (s *Session) checkCodeForBinlog(q *query) error {
	mayBeCode := q.plan.Class == plan.DDL || q.plan.Class == plan.Other
	if !mayBeCode || s.back.Route.Scope.Shard != "" {
		return nil
	}
	name := reserved.NameIn(q.sql, s.back.Mode)
	if name == "" {
		return nil
	}
	if s.parse(q.text) == nil {
		x := sqlddl.Of(q.tree)
		isCode := x != nil && (x.Stored != nil || x.Object == "VIEW")
		definesCode := isCode && x.Verb != "DROP"
		if !definesCode && !props.IsCompound(props.Body(q.tree)) {
			return nil
		}
	}
	return errcode.New(errcode.ForbiddenObject, name)
}

// checkHelperAccess refuses a write to a helper table. A row in a shadow table would reach the
// application's table at the cutover, but no replica of the merged binlog. It also refuses a read
// of an index build's sorted runs, whose metadata lock would hold up the build. It does not
// allocate.
func checkHelperAccess(needs []plan.Need) error {
	const sortPrefix = reserved.HelperTablePrefix + "sort_"
	const changesRows = grant.Insert | grant.Update | grant.Delete
	for _, n := range needs {
		onlyWrites := n.AnyOf&changesRows != 0 && n.AnyOf&grant.Select == 0
		isSortTable := strings.EqualFold(n.Table[:min(len(n.Table), len(sortPrefix))], sortPrefix)
		if isSortTable || onlyWrites && reserved.HasPrefix(n.Table) {
			return errcode.New(errcode.ForbiddenObject, n.Table)
		}
	}
	return nil
}
