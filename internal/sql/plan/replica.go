package plan

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/effects"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// replicaSafe reports whether a statement has no side effects and reads only replicated data. It is
// false for tables and functions that the catalog lacks, such as those of system schemas.
func replicaSafe(p *Plan, stmt parse.Statement, env Env) bool {
	if p.Class != Read || p.Locks || p.Uses&UsesLocks != 0 || p.Effects.Changes() {
		return false
	}
	f, safe := effects.Finder{Mode: env.Mode}, true
	for _, qualified := range p.Tables {
		keyspace, table, _ := strings.Cut(qualified, ".")
		safe = safe && (table == "*" || env.Catalog.Table(keyspace, table) != nil)
		f.Table(env.Catalog.Keyspace(keyspace), table, false)
	}
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			schema := cmp.Or(x.Table.Schema.Name, env.Keyspace)
			safe = safe && (schema == "" || env.Catalog.Keyspace(schema) != nil)
			f.Table(env.Catalog.Keyspace(schema), x.Table.Name.Name, false)
		case *parse.ColumnRef: // sequence.NEXTVAL in MariaDB's Oracle mode
			safe = safe && !effects.IsSequenceFunction(x.Name.Name)
		case *parse.FuncCall:
			safe = safe && !effects.IsSequenceFunction(x.Name) && !strings.HasSuffix(x.Name, " VALUE FOR")
			if isStored(x, env.Mode) {
				k := env.Catalog.Keyspace(cmp.Or(x.Schema.Name, env.Keyspace))
				safe = safe && k.Function(x.Name) != nil
				f.Routine(k, k.Function(x.Name))
			}
		}
		return safe
	})
	return safe && !f.NeedsPrimary()
}
