package dml

import (
	"context"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// DDL in a database that one server has raises no fence, because nearly all of its writes are
// forwarded. The few that rely on the catalog ask that server instead; see docs/design/fence.md.

// unfencedTables has the tables of a write whose definitions can change while it runs.
type unfencedTables struct {
	tables []unfencedTable
	// mayRestart is true if a rollback undoes all effects of the write.
	mayRestart bool
}

type unfencedTable struct {
	shard exec.ShardRef
	def   *catalog.Table
}

// unfencedOf includes the tables that p only reads, whose values pass through temporary columns
// with the catalog's types.
func unfencedOf(p *plan.Plan) unfencedTables {
	u := unfencedTables{mayRestart: !p.Effects.Changes() && p.Nontransactional.Table == ""}
	for _, qualified := range p.Tables {
		database, table, _ := strings.Cut(qualified, ".")
		db := p.Env.VSchema.Database(database)
		if db == nil || len(db.Shards) == 0 || constraint.NeedsDefinitions(db, table) {
			continue
		}
		// Only its session can alter a temporary table, and no other connection would see it.
		known := p.Env.Catalog.Database(database)
		if def := known.Table(table); def != nil && !known.IsTemporary(table) {
			shard := exec.ShardRef{Database: database, Shard: db.Shards[0].Name}
			u.tables = append(u.tables, unfencedTable{shard, def})
		}
	}
	return u
}

// writeByCatalog is exec.Executor.Atomic for a write that would store wrong values if the catalog
// were out of date.
func (r *run) writeByCatalog(ctx context.Context, severalQueries bool, write func() error) error {
	u := r.unfenced
	if len(u.tables) == 0 {
		return r.executor.Atomic(ctx, severalQueries, write)
	}
	r.unfenced = unfencedTables{} // one check covers the whole statement
	// Such a write can only fail afterward, which DDL from before its start should not cause.
	if !u.mayRestart {
		if err := u.check(ctx, r.session, true); err != nil {
			return err
		}
	}
	return r.executor.Atomic(ctx, true, func() error {
		if err := write(); err != nil {
			return err
		}
		// The transaction now has metadata locks, which keep the answer true until its commit.
		return u.check(ctx, r.session, u.mayRestart)
	})
}

func (u unfencedTables) check(ctx context.Context, s Session, mayRestart bool) error {
	for _, t := range u.tables {
		if err := s.CheckDefinition(ctx, t.shard, t.def, mayRestart); err != nil {
			return err
		}
	}
	return nil
}
