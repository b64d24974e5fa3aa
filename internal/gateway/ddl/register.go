package ddl

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const (
	registerTimeout = 3 * time.Second
	settingsTimeout = 10 * time.Second
	// recordBytes is about what a record of package coderegistry takes in etcd.
	recordBytes = 512
)

// needsRecord reports whether q must fail if register does. Otherwise that is only a warning, so
// that DDL in a compact database works without etcd. Most code there never needs its record.
func (r *Runner) needsRecord(q Statement) bool {
	x := sqlddl.Of(q.Tree)
	// Gateways may run the event, by the schedule in its record, and no client would see them
	// refuse. Any event must be easy to stop, however.
	if x.Verb == "ALTER" && x.Object == stored.Event {
		return !coderegistry.DisablesEvent(x)
	}
	return constraint.Applies(r.checkedDatabase(q))
}

// register records the view or stored code that q defines, so that it may reach other shards.
func (r *Runner) register(q Statement) error {
	x := sqlddl.Of(q.Tree)
	if !coderegistry.Concerns(x) {
		return r.registerRenames(x)
	}
	db := q.Snapshot.Databases[r.databaseOfDDL(x)]
	// The statement fails in these cases, because only administrators define code on a source.
	if db == nil || db.OnSource() && !r.meta.Grants().Global().Has(grant.GlobalLevel) {
		return nil
	}
	err := r.admitRecord(q, db.Name)
	if err == nil {
		err = r.registerIn(db, q)
	}
	if errors.Is(err, coderegistry.ErrBodyInDoubt) {
		return errcode.Wrap(errcode.RefusedByState, err, "cannot alter event "+x.Name.Name.Name)
	}
	if errcode.Has(err, errcode.TopoShareUsed) {
		return err
	}
	if err != nil {
		return errcode.Refused("cannot register the %s, which it needs to reach other shards: %v; "+
			"repeat the statement later", strings.ToLower(x.Object), err)
	}
	return nil
}

func (r *Runner) registerIn(db *discovery.Database, q Statement) (err error) {
	definer := cmp.Or(r.stmt.definer, r.meta.User.Account())
	st := coderegistry.Statement{
		Database: db.Name, DBName: db.DBName, SQL: q.SQL, Tree: sqlddl.Of(q.Tree), Mode: r.back.Mode,
		Definer: privilege.AccountName(definer.Name, db.Keyspace.Name),
	}
	if db.OnSource() { // there, administrators use the import's account, or name another one
		st.OnSource = true
		st.Definer = db.Import.GetSource().GetUser() + "@"
		if named := st.Tree.Definer; named != nil && named.User != "" {
			st.Definer = named.User + "@" + named.Host
		}
	}
	if current := q.Snapshot.Databases[r.back.Route.Scope.Database]; current != nil {
		st.DefaultDBName = current.DBName
	}
	if to := st.Tree.Stored.RenameTo; to.Name.Name != "" {
		st.RenameTo = cmp.Or(to.Schema.Name, r.back.Route.Scope.Database)
	}
	if db.Keyspace.Renamed.Affects(q.SQL) && len(db.Shards) > 0 {
		if st.SQL, err = r.back.ForServer(db.Shards[0], q.SQL); err != nil {
			return err
		}
		tree, err := parse.Parse(st.SQL, st.Mode)
		if err != nil {
			return err
		}
		st.Tree = sqlddl.Of(tree)
	}
	if st.Settings, err = r.readSettings(db); err != nil {
		return err
	}
	if st.Tree.Verb == "ALTER" && st.Tree.Object == stored.Event {
		// The wait for the server must not use up the time for etcd.
		present, err := r.readEvent(db, st.Tree.Name.Name.Name)
		st.ReadEvent = func(context.Context) (*stored.Object, error) { return present, err }
	}
	ctx, cancel := r.meta.Topo.WithTimeout(r.back.WaitContext(), registerTimeout, 4)
	defer cancel()
	return coderegistry.Register(ctx, r.meta.Topo, st)
}

// readEvent returns an event as the home of db reports it, or nil if there is none.
func (r *Runner) readEvent(db *discovery.Database, name string) (event *stored.Object, _ error) {
	home := db.HomeShard()
	if home == nil || home.Primary == nil {
		return nil, errcode.New(errcode.NoPrimary, db.Keyspace.Name)
	}
	show := "SHOW CREATE EVENT " + value.Ident(db.DBName) + "." + value.Ident(name)
	err := r.readRows(home.Primary.Pool, show, func(row []string) {
		row = append(row, "", "", "", "") // a server can send any number of columns
		sql, isInert := sqlddl.WithOriginalEvent([]byte(row[3]), r.back.Mode.WithSQLMode(row[1]))
		event = &stored.Object{Kind: new(stored.Event), SqlMode: &row[1], TimeZone: &row[2], Sql: sql, Inert: &isInert}
	})
	if errno.Is(err, errno.NoSuchEvent) {
		return nil, nil
	}
	return event, err
}

// readSettings returns the settings that a server of db would save with a definition. Only servers
// know their defaults. The home is asked last, so that it cannot choose what its own record says.
func (r *Runner) readSettings(db *discovery.Database) (settings coderegistry.Settings, err error) {
	home := db.HomeShard()
	witnesses := slices.DeleteFunc(slices.Clone(db.Keyspace.Shards), func(s *discovery.Shard) bool {
		isHome := home != nil && s.Is(home)
		return s.Primary == nil || !s.Primary.Healthy() || isHome
	})
	witnesses = witnesses[:min(len(witnesses), 1)]
	if home != nil && home.Primary != nil {
		witnesses = append(witnesses, home)
	}
	err = errcode.New(errcode.NoPrimary, db.Keyspace.Name)
	for _, shard := range witnesses {
		err = r.readRows(shard.Primary.Pool, coderegistry.SettingsSQL+" LIMIT 1", func(row []string) {
			settings = coderegistry.SettingsOf(row)
		})
		if err == nil {
			break
		}
	}
	return settings, err
}

// readRows runs a query with the session's settings, but not on its connections.
func (r *Runner) readRows(server *pool.Pool, query string, each func(row []string)) error {
	ctx, cancel := context.WithTimeout(r.back.WaitContext(), settingsTimeout)
	defer cancel()
	c, err := server.Acquire(ctx, pool.Request{Use: pool.Overflow, Settings: r.back.Settings})
	if err != nil {
		return err
	}
	defer c.Release()
	return c.Conn.EachRow(ctx, query, each)
}

// registerRenames keeps the records of views and triggers valid after x, which may be nil.
func (r *Runner) registerRenames(x *parse.DDLStmt) error {
	renames := coderegistry.RenamesOf(x, func(qualifier string) string {
		return cmp.Or(qualifier, r.back.Route.Scope.Database)
	})
	if len(renames) == 0 {
		return nil
	}
	ctx, cancel := r.meta.Topo.WithTimeout(r.back.WaitContext(), registerTimeout, 4)
	defer cancel()
	// The copy suffices, and so the rename of a table without triggers does not depend on etcd.
	if err := r.cfg.Code.Copy().RegisterRenames(ctx, r.meta.Topo, renames); err != nil {
		return errcode.Refused("cannot register the renamed views and triggers, which they need to reach "+
			"other shards: %v; if the rename has succeeded, repeat their definitions later", err)
	}
	return nil
}

// admitRecord keeps a tenant from filling etcd with the records of its code.
func (r *Runner) admitRecord(q Statement, database string) error {
	if r.meta.Grants().Global().Has(grant.CreateRoutine) {
		return nil
	}
	if err := r.meta.TopoShares.CheckStored(r.meta.User.Login().User, r.cfg.Code.Bytes(database)); err != nil {
		return err
	}
	return r.AdmitDefinition(q.Snapshot, database, recordBytes, false)
}
