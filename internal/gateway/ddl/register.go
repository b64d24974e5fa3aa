package ddl

import (
	"cmp"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/coderegistry"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

const (
	registerTimeout = 3 * time.Second
	// recordBytes is about what a record of package coderegistry takes in etcd.
	recordBytes = 512
)

// register records the procedure or event that q defines, so that it may use other shards.
func (r *Runner) register(q Statement) error {
	x := sqlddl.Of(q.Tree)
	if !coderegistry.Concerns(x) {
		return nil
	}
	db := q.Snapshot.VSchema.Database(r.databaseOfDDL(x))
	if db == nil {
		return nil // the statement fails
	}
	definer := cmp.Or(r.stmt.definer, r.meta.User.Account())
	st := coderegistry.Statement{
		Database: db.Name, SQL: q.SQL, Tree: x, Mode: r.back.Mode,
		Charset: cmp.Or(r.vars.Conversion().Charset, "utf8mb4"),
		Definer: privilege.AccountName(definer.Name, db.Keyspace),
	}
	if to := x.Stored.RenameTo; to.Name.Name != "" {
		st.RenameTo = cmp.Or(to.Schema.Name, r.back.Route.Scope.Database)
	}

	err := r.admitRecord(q, st.Database)
	if err == nil {
		ctx, cancel := r.meta.Topo.WithTimeout(r.back.WaitContext(), registerTimeout, 4)
		defer cancel()
		err = coderegistry.Register(ctx, r.meta.Topo, st)
	}
	if err != nil {
		return errcode.Refused("cannot register %s, which therefore cannot use other shards: %v; "+
			"repeat its definition later", x.Name.Name.Name, err)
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
