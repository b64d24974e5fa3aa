package ddljournal

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/shadow"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// This file decides about an ALTER TABLE of a table whose rows are all on one server. That server
// needs no trial and no agreement with others, so it runs whatever it can run beside the writes.

// onlyShardOf returns the shard that has all rows of a table, or "" if they are on several.
func (d *decision) onlyShardOf(table string) string {
	if len(d.db.Shards) == 1 {
		return d.db.Shards[0].Name
	}
	return d.homeOf(name{d.x.database, table}, true)
}

// alterOnOneServer is alterOnline for such a table. For a small one, it costs at most one query.
func (x *execution) alterOnOneServer(ctx context.Context, d *decision, table, shard string) (done bool, _ error) {
	if x.Direct || x.AtHome || x.HoldsLocks {
		return false, nil
	}
	counts, err := countRows(ctx, x.client, x.database, []string{shard}, []string{table}, maxSmallRows+1)
	if x.mayWaitForLock(ctx, err) {
		return false, cmp.Or(context.Cause(x.Interrupt), ErrRestart)
	}
	if err != nil || counts[0] <= maxSmallRows { // the statement reports a view, or a shard that is down
		return false, nil
	}
	if isHidden, err := x.isHiddenByTemporary(ctx, table, shard); isHidden || err != nil {
		return false, err
	}
	d.isLarge = true
	if err := x.awaitDatabase(ctx, d); err != nil {
		return false, err
	}
	// Another client's statement may have become a migration, which this one would make fail.
	err = x.awaitClaims(ctx, claim.Defines.On(d.pathOf(x.database, table)))
	if err != nil && !errcode.Has(err, errcode.DDLNeedsEtcd) {
		return false, err
	}

	// Under a remote foreign key, gateways stop the writes however the server runs the statement.
	stopsWrites := d.db.HasForeignKeys && len(d.redefined()) > 0 && d.growsWithRows()
	assessment, refusal := x.assess(d, table)
	isHarmless := errors.Is(refusal, ddl.ErrDirect) || !stopsWrites && neverLocks(x.ddl)
	if isHarmless || x.mayBlock() {
		return false, nil
	}
	if !stopsWrites {
		allowsWrites, err := x.askShards(ctx, d, table, func(c *Conn, change shadow.Change) (bool, error) {
			return shadow.AllowsWrites(ctx, c.Conn, change)
		})
		// After any other failure, the migration reports the same mistake.
		if x.mayWaitForLock(ctx, err) {
			return false, cmp.Or(context.Cause(x.Interrupt), ErrRestart)
		}
		if allowsWrites {
			return false, nil
		}
	}
	if refusal == nil {
		refusal = x.migratePlain(ctx, d, table, assessment)
	}
	// With the client's consent, the server could run the statement without etcd.
	onlyMigrationNeedsEtcd := !d.needsJournal && errcode.Has(refusal, errcode.DDLNeedsEtcd)
	if !isOffline(refusal) && !onlyMigrationNeedsEtcd {
		return true, refusal
	}
	return false, x.admitOffline(ctx, d, table, refusal)
}

// isHiddenByTemporary reports whether the client's connection has a temporary table of that name,
// as a procedure can leave one. A migration would alter the other table.
func (x *execution) isHiddenByTemporary(ctx context.Context, table, shard string) (isHidden bool, _ error) {
	if !x.MayHaveTemporary {
		return false, nil
	}
	err := withConn(ctx, x.client, AsClient, x.Session, x.database, shard, func(c *Conn) error {
		text, err := showCreate(ctx, c, value.Ident(table))
		isHidden = parse.Lexemes([]byte(text), x.Mode).Starts("CREATE", "TEMPORARY")
		return err
	})
	return isHidden, err
}

// neverLocks reports whether a server either runs an ALTER TABLE beside the writes of any InnoDB
// table, or refuses it.
func neverLocks(x *parse.DDLStmt) bool {
	if ddl.Method(x, "LOCK") == "NONE" || ddl.Method(x, "ALGORITHM") == "INSTANT" {
		return true
	}
	return !slices.ContainsFunc(x.Clauses, mayLock)
}

// mayLock is false for the clauses that are known to let writes go on.
func mayLock(clause parse.AlterClause) bool {
	switch c := clause.(type) {
	case *parse.RenameClause, *parse.RenameTableClause:
		return false
	case *parse.MethodClause:
		return c.Value == "COPY"
	case *parse.SetClause:
		return c.Action == "ENFORCED"
	case *parse.OptionsClause:
		return slices.ContainsFunc(c.Options, func(o parse.Option) bool { return !ddl.OnlyDescribesTable(o) })
	case *parse.DropClause: // the rows may be stored in a dropped index
		return c.Part != parse.PartForeignKey && c.Part != parse.PartCheck
	case *parse.AddClause:
		return slices.ContainsFunc(c.Elements, func(e parse.TableElement) bool {
			index, isIndex := e.(*parse.IndexDef)
			return !isIndex || index.Kind != ""
		})
	}
	return true
}
