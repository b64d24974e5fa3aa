package ddl

import (
	"context"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// No gateway sees the dynamic SQL that a server runs. If it names a spread database or writes a
// reference table, it reaches only one shard or one copy. See docs/design/privileges.md.

// DynamicSQLReason says why the gateway must run the CALL or compound statement that p leaves to a
// server, or returns "". It does not allocate if the plan shows all databases that the code uses.
func (r *Runner) DynamicSQLReason(p *plan.Plan) string {
	isDynamic := p.Effects != nil && p.Effects.Dynamic
	hidesDatabases := p.Class == plan.Other && (isDynamic || p.MayUseAnyDatabase)
	if !hidesDatabases || p.Fast == nil || r.back.Route.Scope.Shard != "" {
		return ""
	}
	snap := r.meta.Targets.Current()
	switch own := snap.VSchema.Database(p.Fast.Database); {
	case own == nil:
		return ""
	case isDynamic && r.dynamicSQLMayLeaveShard(snap, own):
		return "its dynamic SQL may use a sharded database"
	case r.mayMissDatabase(snap, own, p):
		return "it might not notice that its server lacks a database"
	case isDynamic && p.Effects.MayAddColumn && r.dynamicSQLMayAlter(snap, own):
		// Only the finished text shows a default such as UUID(), which checkReplicable refuses.
		return "its dynamic SQL may add a column"
	}
	return ""
}

// dynamicSQLMayLeaveShard reports whether dynamic SQL in own may use another database that needs
// gateways.
func (r *Runner) dynamicSQLMayLeaveShard(snap *discovery.Snapshot, own *vschema.Database) bool {
	others := slices.DeleteFunc(snap.VSchema.Databases(), func(db *vschema.Database) bool {
		return db == own || db.Keyspace != own.Keyspace
	})
	targets := slices.DeleteFunc(slices.Clone(others), func(db *vschema.Database) bool {
		// The first database of a keyspace is spread even if it is unused.
		known := snap.Catalog.Database(db.Name)
		return !constraint.Applies(db) || known != nil && len(known.Tables())+len(known.Routines()) == 0
	})
	if len(targets) == 0 {
		return false
	}
	mayLeave := func(grants grant.Set) bool {
		mayUse := func(db *vschema.Database) bool { return privilege.GatewayTarget(grants, db) != "" }
		// The routines of another database can have any definer.
		mayCall := func(db *vschema.Database) bool { return grants.Anywhere(db.Name).Has(grant.Execute) }
		// MariaDB can prepare CREATE EVENT and CREATE TRIGGER. Their code may name any table,
		// and a later GRANT would let the server run it on a single shard.
		mayDefineIn := func(db *vschema.Database) bool {
			return grants.Anywhere(db.Name)&(grant.Event|grant.Trigger) != 0
		}
		mayDefine := r.cfg.MariaDB && (mayDefineIn(own) || slices.ContainsFunc(others, mayDefineIn))
		return mayDefine || slices.ContainsFunc(targets, mayUse) || slices.ContainsFunc(others, mayCall)
	}
	return mayLeave(r.meta.Grants()) || slices.ContainsFunc(r.grantsOfDefiners(snap, own.Name), mayLeave)
}

// mayMissDatabase reports whether the code of p, which is in own, can have privileges on a database
// that the home of own lacks, and could succeed in spite of that. A handler can hide the server's
// error, and information_schema gives none.
func (r *Runner) mayMissDatabase(snap *discovery.Snapshot, own *vschema.Database, p *plan.Plan) bool {
	if snap.SourceDatabase(own.Name) != nil { // only the source of an import can run its code
		return false
	}
	accounts := append(r.grantsOfDefiners(snap, own.Name), r.meta.Grants())
	var reachable []*vschema.Database
	missesDatabase := false
	for _, db := range snap.VSchema.Databases() {
		mayUse := func(grants grant.Set) bool { return grants.Anywhere(db.Name) != 0 }
		isOnEveryShard := db.Sharded && db.Keyspace == own.Keyspace
		switch {
		case db != own && !slices.ContainsFunc(accounts, mayUse):
		case isOnEveryShard || vschema.ShareShard(own, own.Home, db, db.Home):
			reachable = append(reachable, db)
		default:
			missesDatabase = true
		}
	}
	// Dynamic SQL can call any routine and fire any trigger, whose own handler then applies.
	mayHaveHandlers := func(db *vschema.Database) bool {
		known := snap.Catalog.Database(db.Name)
		return known == nil || props.HasHandlers(known, r.back.Mode)
	}
	isTolerant := p.HasHandlers || p.MayUseAnyDatabase
	return missesDatabase && (isTolerant || slices.ContainsFunc(reachable, mayHaveHandlers))
}

// dynamicSQLMayAlter reports whether dynamic SQL in own can have the privilege to alter a table on
// the cluster's servers. On the source of an import, the streams check such a statement.
func (r *Runner) dynamicSQLMayAlter(snap *discovery.Snapshot, own *vschema.Database) bool {
	if snap.SourceDatabase(own.Name) != nil {
		return false
	}
	mayAlter := func(grants grant.Set) bool {
		return slices.ContainsFunc(snap.VSchema.Databases(), func(db *vschema.Database) bool {
			return db.Keyspace == own.Keyspace && grants.Anywhere(db.Name).Has(grant.Alter)
		})
	}
	return mayAlter(r.meta.Grants()) || slices.ContainsFunc(r.grantsOfDefiners(snap, own.Name), mayAlter)
}

// grantsOfDefiners returns the grants with which the routines of a database can run. Dynamic SQL
// can call any of those.
func (r *Runner) grantsOfDefiners(snap *discovery.Snapshot, database string) (list []grant.Set) {
	isListed := map[string]bool{}
	for _, routine := range snap.Catalog.Database(database).Routines() {
		if routine.Invoker || isListed[routine.Definer] {
			continue
		}
		isListed[routine.Definer] = true
		user, host, _ := strings.Cut(routine.Definer, "@")
		if definer := meta.FindDefiner(r.cfg.Accounts.All(), grant.Name{User: user, Host: host}, snap); definer != nil {
			list = append(list, definer.Grants)
		}
	}
	return list
}

// CheckDynamicSQL refuses dynamic SQL that a server may run in a database, if another one on the
// same servers has a privilege.UnsafeTarget for the user. It also refuses dynamic SQL that could
// stop the replicas of a merged binlog for other tenants, or set a password on a source.
func (r *Runner) CheckDynamicSQL(database string) error {
	snap := r.meta.Targets.Current()
	if db := snap.SourceDatabase(database); db != nil {
		if err := r.checkSourceAccount(db); err != nil {
			return err
		}
	}
	vschemas := snap.VSchema
	own := vschemas.Database(database)
	if own == nil || !own.AllAtHome() {
		return nil
	}
	for _, other := range vschemas.Databases() {
		if other == own || other.Keyspace != own.Keyspace {
			continue
		}
		if what := privilege.UnsafeTarget(r.meta.Grants(), other); what != "" {
			return errcode.New(errcode.Unsupported, "dynamic SQL for a user who may write "+what,
				"use a user who has CREATE and DROP on that database, or no right to write it")
		}
	}
	if snap.Binlogs[own.Keyspace] != nil && privilege.SharesKeyspace(r.meta.Grants(), snap.VSchema, own.Keyspace) {
		return errcode.New(errcode.Unsupported, "dynamic SQL for a user who shares a merged binlog with other tenants",
			"grant SHARD_ADMIN, or move the database to a keyspace of its own")
	}
	return nil
}

// checkSourceAccount refuses dynamic SQL on the source of an import if it could change the password
// of the user's account there. The user could then log in to the source, past the gateways.
func (r *Runner) checkSourceAccount(db *discovery.Database) error {
	usesImportsAccount := r.meta.Grants().Global().Has(grant.GlobalLevel)
	if db.Import.GetSource().GetFlavor() != "mariadb" || usesImportsAccount {
		return nil
	}
	// The session's own connection would not do. A change of the user's grants ends its
	// transaction, and the check of a cached plan does not report an error.
	isGuarded := false
	err := r.back.WithDatabaseConn(db.Name, func(ctx context.Context, c *pool.Conn) error {
		_, rows, err := c.QueryAll(ctx, external.ShowAccountSQL)
		isGuarded = len(rows) == 1 && external.IsGuarded(rows[0][0].String())
		return err
	})
	if err != nil || isGuarded {
		return err
	}
	user := r.meta.User.Account()
	return errcode.New(errcode.Unsupported, "dynamic SQL on this source, where it could run SET PASSWORD",
		"give the import's account RELOAD, and SELECT and UPDATE on mysql.global_priv; then drop the source's "+
			"account "+external.AccountFor(db.Import, user.Name.SQL(), user.Grants).Name)
}
