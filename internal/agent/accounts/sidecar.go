package accounts

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/schema/autoinc"
	"github.com/pelorusdb/pelorus/internal/schema/eventqueue"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
)

// syncSidecar installs the procedures that are missing or of another release, and the commit keys.
func (m *Manager) syncSidecar(ctx context.Context, found map[string]authentication) error {
	installed, err := m.cfg.DB.Query(ctx, "SELECT CONCAT(ROUTINE_SCHEMA, '.', ROUTINE_NAME), ROUTINE_COMMENT "+
		"FROM information_schema.ROUTINES WHERE ROUTINE_SCHEMA = '"+flavor.Sidecar+"' AND NOT "+
		flavor.HasPrefixSQL("ROUTINE_NAME", redo.UserProcedurePrefix))
	if err != nil {
		return fmt.Errorf("list the procedures of %s: %w", flavor.Sidecar, err)
	}
	_, m.hasBodies = installed.Pairs()[infoschema.BodiesProcedure]
	_, m.hasCounters = installed.Pairs()[autoinc.Procedure]
	type procedure struct{ name, definer, definition string }
	definers := []string{flavor.CommitAccount, flavor.LookupAccount}
	procedures := []procedure{
		{redo.ProofProcedure, flavor.CommitAccount, redo.ProofDefinition(m.fl.IsMariaDB())},
		{redo.CommitProcedure, flavor.CommitAccount, redo.StepDefinition()},
		{redo.RecoveryProcedure, m.creds.DBA.User, redo.StepDefinition()},
		{gatewayfence.ReadProcedure, flavor.CommitAccount, gatewayfence.ReadDefinition()},
		{gatewayfence.WriteProcedure, m.creds.DBA.User, gatewayfence.WriteDefinition()},
		{infoschema.SecondaryBodiesProcedure, m.creds.DBA.User, infoschema.SecondaryBodiesDefinition(m.creds.App.User)},
		{flavor.KillProcedure, m.creds.DBA.User, m.fl.KillProcedureDefinition(m.creds.App.User)},
		{redo.StatementProofProcedure, flavor.CommitAccount, redo.StatementProofDefinition(m.fl.IsMariaDB())},
		{redo.StatementProcedure, flavor.LookupAccount, redo.StatementDefinition(m.fl.IsMariaDB())},
		{redo.UnsealProcedure, flavor.CommitAccount, redo.UnsealDefinition(m.fl.IsMariaDB())},
		{redo.DispatchProcedure, flavor.CommitAccount, redo.DispatchDefinition()},
		{redo.PeerQueryProcedure, m.creds.DBA.User, redo.PeerQueryDefinition(m.fl)},
		{redo.PeerAbortProcedure, flavor.CommitAccount, redo.PeerAbortDefinition()},
		{autoinc.PeerProcedure, m.creds.DBA.User, autoinc.PeerDefinition()},
		// flavor.CommitAccount detects a temporary table by being unable to update the real one.
		{autoinc.SwapProcedure, m.creds.Stream.User, autoinc.SwapDefinition()},
		{eventqueue.Procedure, flavor.CommitAccount, eventqueue.Definition()},
	}
	if m.fl.IsMariaDB() {
		definers = append(definers, flavor.RoutineAccount)
		procedures = append(procedures, procedure{routineddl.Procedure, flavor.RoutineAccount, routineddl.Definition()})
	}
	var statements []string
	for _, definer := range definers {
		if _, ok := found[definer]; !ok { // MySQL needs another privilege once it is a definer
			statements = append(statements, m.createSQL(definer))
		}
	}
	for _, p := range procedures {
		create := "CREATE DEFINER = " + value.String(p.definer) + "@'%' PROCEDURE " + p.name + p.definition
		if version := fmt.Sprintf("%x", sha256.Sum224([]byte(create))); installed.Pairs()[p.name] != version {
			statements = append(statements, "DROP PROCEDURE IF EXISTS "+p.name, create,
				"ALTER PROCEDURE "+p.name+" COMMENT '"+version+"'")
			clear(m.records) // its grants may be gone
		}
	}
	var keys []byte
	for _, password := range slices.Sorted(slices.Values(m.creds.App.Accepted())) {
		keys = append(keys, redo.Key(password)...)
	}
	const meta = flavor.Sidecar + ".meta"
	stored, err := m.cfg.DB.Query(ctx, "SELECT value FROM "+meta+" WHERE name = '"+redo.KeysRow+"'")
	if err != nil {
		return fmt.Errorf("read the commit keys: %w", err)
	}
	if stored.Text(0, 0) != string(keys) {
		// The variable keeps the keys out of error messages.
		statements = append(statements, fmt.Sprintf("SET @password_keys = x'%x'", keys),
			"REPLACE INTO "+meta+" (name, value) VALUES ('"+redo.KeysRow+"', @password_keys)")
	}
	markerKeys, err := m.missingMarkerKeys(ctx)
	if err != nil {
		return err
	}
	statements = append(statements, markerKeys...)
	if len(statements) > 0 {
		err := m.write(ctx, func(ctx context.Context, c *dba.Conn, _ bool) error { return c.Exec(ctx, statements...) })
		if err != nil {
			return err
		}
	}
	return m.logMarkerKeys(ctx)
}

// logMarkerKeys replicates the keys that a primary has got since its promotion, which has
// replicated the others.
func (m *Manager) logMarkerKeys(ctx context.Context) error {
	if m.cfg.IsPrimary == nil || !m.cfg.IsPrimary() {
		return nil
	}
	stored, err := m.cfg.DB.Query(ctx, marker.ReadSQL)
	if err != nil {
		return fmt.Errorf("read the keys of the binlog's markers: %w", err)
	}
	statements := marker.LogSQL(stored.Pairs(), rand.Text())
	if len(statements) == 0 {
		return nil
	}
	err = m.cfg.Exclusive(ctx, func(bool) error {
		if !m.cfg.IsPrimary() {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, writeTimeout)
		defer cancel()
		return m.session(ctx, m.cfg.DB, func(c *dba.Conn) error { return c.Exec(ctx, statements...) })
	})
	if err != nil {
		return fmt.Errorf("replicate the keys of the binlog's markers: %w", err)
	}
	return nil
}

// missingMarkerKeys returns the statements that store the keys which the server lacks, for the
// accounts that sign markers. They run before the server accepts a new password, so no reader of
// the binlog meets a marker before its key.
func (m *Manager) missingMarkerKeys(ctx context.Context) (statements []string, _ error) {
	stored, err := m.cfg.DB.Query(ctx, marker.ReadSQL)
	if err != nil {
		return nil, fmt.Errorf("read the keys of the binlog's markers: %w", err)
	}
	// The local root account has the password of DBA. A gateway sends one text to several shards,
	// so it signs with the password of the cluster's peers.
	owner := m.creds.DBA.Derive(flavor.OwnerAccount, "")
	passwords := slices.Concat(m.creds.App.Accepted(), m.creds.DBA.Accepted(), m.creds.Stream.Accepted(),
		owner.Accepted(), clusterPeerOf(m.creds).Accepted())
	names := stored.Pairs()
	for _, password := range passwords {
		key := marker.KeyOf(password)
		if names[key.RowName()] == "" {
			statements = append(statements, key.StoreSQL()...)
		}
	}
	return statements, nil
}
