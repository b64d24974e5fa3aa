package ddl

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// KeepsWritePlans reports whether a statement is an ALTER TABLE that is known to change nothing on
// which a gateway's plan for a write depends. def is the table before the statement. Writes can go
// on during such a statement, which may take hours on a large table.
func KeepsWritePlans(x *parse.DDLStmt, def *catalog.Table) bool {
	if !AltersTable(x) || len(x.Opaque) > 0 || x.ShardBy != nil {
		return false
	}
	return !slices.ContainsFunc(x.Clauses, func(c parse.AlterClause) bool { return !keepsWritePlans(c, def) })
}

func keepsWritePlans(clause parse.AlterClause, def *catalog.Table) bool {
	// Only the servers use an index that is not unique, and only they evaluate CHECK constraints. A
	// new global index has a fence of its own.
	isLeftToServers := func(part parse.Part, name parse.Ident) bool {
		isUnique := slices.ContainsFunc(def.Indexes, func(index catalog.Index) bool {
			return index.Unique && strings.EqualFold(index.Name, name.Name)
		})
		return part == parse.PartCheck || part == parse.PartIndex && !isUnique
	}
	switch c := clause.(type) {
	case *parse.AddClause:
		return !slices.ContainsFunc(c.Elements, func(e parse.TableElement) bool {
			index, isIndex := e.(*parse.IndexDef)
			_, isCheck := e.(*parse.CheckDef)
			return !isCheck && (!isIndex || index.Unique())
		})
	case *parse.DropClause:
		return isLeftToServers(c.Part, c.Name)
	case *parse.RenameClause:
		return isLeftToServers(c.Part, c.Old)
	case *parse.SetClause:
		return isLeftToServers(c.Part, c.Name)
	case *parse.OptionsClause:
		return !slices.ContainsFunc(c.Options, func(o parse.Option) bool { return !onlyAffectsStorage(o, def) })
	case *parse.MethodClause:
		return true
	case *parse.CommandClause:
		return slices.Contains([]string{"FORCE", "ENABLE KEYS", "DISABLE KEYS", "REMOVE PARTITIONING"}, c.Name)
	case *parse.PartitionClause:
		return slices.Contains([]string{"ADD", "DROP", "TRUNCATE", "REORGANIZE", "COALESCE", "REBUILD"}, c.Verb)
	}
	return false
}

// onlyAffectsStorage reports whether a table option leaves the existing columns, the keys and the
// engine as they are.
func onlyAffectsStorage(o parse.Option, def *catalog.Table) bool {
	if o.Name == "ENGINE" { // naming the present engine rebuilds the table
		return strings.EqualFold(o.Value, def.Engine)
	}
	return slices.Contains([]string{
		"AUTO_INCREMENT", "CHARSET", "COLLATE", "COMMENT", "COMPRESSION", "ENCRYPTION", "KEY_BLOCK_SIZE",
		"PAGE_COMPRESSED", "ROW_FORMAT", "STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES",
	}, o.Name)
}
