package session

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// checkDDLForBinlog refuses DDL that the readers of a shard's binlog would misunderstand.
func (s *Session) checkDDLForBinlog(q *query) error {
	if q.plan.Class != plan.DDL || q.plan.Temporary {
		return nil
	}
	x := ddl.Of(q.tree)
	if x == nil {
		x = parse.ParseHeader(q.sql, s.back.Mode)
	}
	if x == nil {
		return nil
	}
	objects := ddl.Objects(x, s.back.Route.Scope.Database)
	if s.back.Route.Scope.Shard != "" {
		// An operator selects a shard in order to repair it, which may involve Pelorus' own tables.
		if !ddl.RemovesRows(x) || len(objects) == 0 {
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

	// Backups, streams and binlog readers skip the objects with these names. Dropping those that a
	// workflow has left behind hides nothing from them.
	onlyDropsReserved := x.Verb == "DROP" && !slices.ContainsFunc(objects, func(o ddl.Object) bool {
		return !isReservedName(o)
	})
	if i := slices.IndexFunc(objects, isReservedName); i >= 0 && !onlyDropsReserved {
		return errcode.New(errcode.ForbiddenObject, objects[i].Name)
	}
	return nil
}

func isReservedName(o ddl.Object) bool {
	isWriteBlock := o.Kind == "TRIGGER" && strings.HasPrefix(o.Name, move.WriteBlockPrefix)
	return isWriteBlock || move.IsHelperTable(o.Name)
}
