package ddljournal

import (
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// An agent keeps a large table by exchanging it for an empty one, and returns it if the statement
// then fails. In between, a client could delete the parents of its rows, or insert their keys
// again. This file extends a plan so that no gateway runs such a write, even if the owner dies.
// Because events write without a gateway, it also keeps the statement from failing after a rename.

// maxDecisionAttempts is how often an owner tries a statement whose tables may have been renamed,
// before it has them returned after all. Their writes wait meanwhile.
const maxDecisionAttempts = 10

// maxRenameWait is how long a statement waits for transactions that only the trash needs to end. It
// then runs without the trash.
const maxRenameWait = time.Minute

// ancestor is a parent of a table that a statement removes, or a table from which a cascade leads
// to such a parent.
type ancestor struct {
	name
	// isLocalParent is true if a removed table has a key to it on the servers.
	isLocalParent bool
}

// drainSQL returns the statements that wait for the open writers of the buffered tables in a
// database. Each takes one shared lock, so it cannot make such a writer lose a deadlock.
func (p *plan) drainSQL(database string) (statements []string) {
	if !p.MayRename {
		return nil
	}
	for _, table := range byDatabase(distinct(slices.Clone(p.Buffered)))[database] {
		statements = append(statements, "LOCK TABLES "+value.Ident(table)+" READ")
	}
	return statements
}

// planRenames makes p stop all writes to the statement's tables and to their ancestors.
func (o *firstOwner) planRenames(ctx context.Context, p *plan) error {
	var related []name
	for _, part := range p.doomedTables() {
		for _, table := range part.GetTables() {
			related = append(related, name{part.GetDatabase(), table})
		}
	}
	doomed := len(related)
	for i := 0; i < len(related); i++ {
		schema, err := o.schemaWithParents(ctx, related[i])
		if err != nil {
			return err
		}
		for _, parent := range parentsOf(schema, related[i], i < doomed) {
			if slices.Contains(related, parent.name) || schema.VSchema.Database(parent.Database) == nil {
				continue
			}
			related = append(related, parent.name)
			p.bufferAncestor(parent, schema.Catalog.Database(parent.Database))
		}
	}
	p.MayRename = true
	p.Redefined = distinct(slices.Concat(p.Redefined, related))
	return nil
}

// bufferAncestor has the open transactions on an ancestor end first, and keeps new ones waiting.
// Otherwise their next write would wait for the statement, and the statement for their locks.
func (p *plan) bufferAncestor(a ancestor, db *catalog.Database) {
	// Gateways identify a hold by its first table, which must be one of the statement's own.
	hasHold := slices.ContainsFunc(p.Buffered, func(n name) bool { return n.Database == a.Database })
	if !hasHold || db.Table(a.Table) == nil {
		return
	}
	p.Buffered = append(p.Buffered, a.name)
	if !a.isLocalParent {
		return
	}
	p.LocalParents = append(p.LocalParents, a.name)
	// A write to another child locks the parent too.
	for _, sibling := range db.Children(a.Table) {
		p.Buffered = append(p.Buffered, name{a.Database, sibling.Table})
	}
}

// schemaWithParents returns a schema with the catalogs of a table and of its local parents.
func (o *firstOwner) schemaWithParents(ctx context.Context, child name) (constraint.Schema, error) {
	schema, err := o.client.Schema(ctx, []string{child.Database}, nil)
	if err != nil {
		return schema, err
	}
	def := schema.Catalog.Table(child.Database, child.Table)
	leavesDatabase := func(key catalog.ForeignKey) bool { return key.ParentDatabase != "" }
	if def == nil || !slices.ContainsFunc(def.ForeignKeys, leavesDatabase) {
		return schema, nil
	}
	// A key has the servers' name of the other database, which only its catalog translates.
	return o.client.Schema(ctx, placement.Related(schema.VSchema, child.Database), nil)
}

// parentsOf returns all parents of a table that is being removed. For an ancestor, it returns those
// from which a server cascades to it. A gateway's plan already names the tables of remote cascades.
func parentsOf(schema constraint.Schema, child name, isRemoved bool) (parents []ancestor) {
	db, def := schema.VSchema.Database(child.Database), schema.Catalog.Table(child.Database, child.Table)
	if db == nil || def == nil {
		return nil
	}
	for _, key := range def.ForeignKeys {
		if isRemoved || key.Cascades() {
			parents = append(parents, ancestor{name{schema.ParentDatabase(db, &key), key.ParentTable}, isRemoved})
		}
	}
	if t := db.Table(child.Table); t != nil && isRemoved {
		for _, key := range t.ForeignKeys {
			parents = append(parents, ancestor{name: name{key.Parent.Database.Name, key.Parent.Name}})
		}
	}
	return parents
}

// mustComplete reports whether the statement goes on despite a KILL, a timeout or the death of its
// owner. Others may have seen its tables empty. No write through a gateway has reached them since,
// so even a late owner removes no new rows.
func (j *job) mustComplete() bool {
	mayHaveRenamed := j.plan.MayRename && j.mayBeKept()
	return mayHaveRenamed && !j.cannotComplete && j.failedDecisions < maxDecisionAttempts
}

// willBeRefused reports whether the first shard will refuse the whole statement. The gateway has
// checked the privileges, chooseFirst the missing tables, and the agents check for children.
func (j *job) willBeRefused(ctx context.Context) (bool, error) {
	t := j.chosen.target
	_, readOnly, err := t.conn.QueryAll(ctx, "SHOW SESSION VARIABLES "+
		"WHERE Variable_name IN ('transaction_read_only', 'tx_read_only') AND Value = 'ON'")
	if err != nil || len(readOnly) > 0 {
		return err == nil, err
	}
	// MariaDB skips a view in DROP TABLE. So does MySQL, but only with IF EXISTS.
	isRequiredView := func(o object) bool { return o.MustExist == fact.True && o.IsView && !o.IsTemporary }
	if !t.conn.IsMariaDB() && slices.ContainsFunc(t.Objects, isRequiredView) {
		return true, nil
	}
	// Preparing the statement has the server parse it. Any other error is about preparing it.
	prepared, err := t.conn.Prepare(ctx, string(t.SQL))
	switch {
	case isAnswer(err):
		return errno.Is(err, errno.Syntax, errno.NonUniqueTable), nil
	case err != nil:
		return false, err
	}
	return false, prepared.Close(ctx)
}
