package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/loaddata"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/gateway/rewrite"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

// relayInfile forwards a server's LOCAL INFILE request to the client, the file to the server, and
// the response to the client.
func (s *Session) relayInfile(c *pool.Conn, request []byte) error {
	if err := s.resp.Conn.WriteRaw(request); err != nil {
		c.Discard()
		return err
	}
	w := c.Wire()
	w.SetSeq(2)
	s.resp.Conn.SetSeq(2)
	if err := loaddata.Relay(s.resp.Conn, w); err != nil {
		c.Discard()
		return err
	}
	s.relayed = true
	defer func() { s.relayed = false }()
	return s.forward(c, wire.ResponseQuery, !s.back.Tx.Active())
}

// loadData runs LOAD DATA. For a single shard the file is relayed unchanged. For several shards it
// is parsed and converted to INSERT statements.
func (s *Session) loadData(snap *discovery.Snapshot, st *parse.LoadDataStmt, sql []byte, more bool) error {
	if more || s.continuation || s.binary {
		return s.fail(errcode.New(errcode.Unsupported, "LOAD DATA in a multi-statement query or prepared statement",
			"send it as a separate statement"))
	}
	if !st.Local {
		return s.fail(errcode.New(errcode.PrivilegeNeeded, "FILE (use LOAD DATA LOCAL INFILE)"))
	}
	if s.resp.Caps&wire.ClientLocalFiles == 0 {
		return s.fail(errcode.New(errcode.LocalInfileRefused))
	}
	name := s.back.Route.Scope.Keyspace
	if st.Table.Schema.Name != "" {
		name = st.Table.Schema.Name
	}
	ks := snap.Keyspaces[name]
	if ks == nil {
		return s.fail(errcode.New(errcode.NoSuchKeyspace, name))
	}
	if len(ks.Shards) == 1 || s.back.Route.Scope.Shard != "" {
		p := &plan.Plan{
			Class: plan.Write, Fast: &plan.Fast{Keyspace: ks.Name, Kind: plan.Unsharded}, Uses: plan.SetsUserVars,
			ReplayUnsafeReason: "LOAD DATA",
		}
		p.Effects = plan.EffectsOf(p, sql, st, s.env(snap))
		sh, err := s.back.Route.Find(snap, p.Fast, sql, nil, nil)
		if err != nil {
			return s.fail(err)
		}
		return s.runFast(sh, p, sql, nil)
	}
	return s.loadSharded(st)
}

// loadSharded parses the client's file and inserts the rows in batches. Each batch is one atomic
// statement, or part of the client's open transaction.
func (s *Session) loadSharded(st *parse.LoadDataStmt) error {
	if st.XML || len(st.Set) > 0 {
		return s.fail(errcode.New(errcode.Unsupported, "LOAD DATA with SET or LOAD XML into a sharded table",
			"load into an unsharded table and INSERT .. SELECT from it"))
	}
	in := loaddata.NewFile(s.resp.Conn)
	rows, err := loaddata.NewReader(in, loaddata.FormatOf(st))
	if err != nil {
		return s.fail(errcode.New(errcode.Unsupported, err.Error()+" into a sharded table",
			"load into an unsharded table and INSERT .. SELECT from it"))
	}
	rows.Reserve = s.back.TryReserveMemory
	var into loaddata.Target
	err = s.back.WithPooledConn(func(ctx context.Context, c *pool.Conn) error {
		var err error
		onServer := *st
		if k := s.back.Route.Snapshot().Keyspaces[st.Table.Schema.Name]; k != nil {
			onServer.Table.Schema.Name = k.DBName
		}
		into, err = loaddata.TargetOf(ctx, c, &onServer)
		into.Table = rewrite.Table(st.Table)
		return err
	})
	if err != nil {
		return s.fail(err)
	}
	if err := s.resp.Packet(append([]byte{0xfb}, st.File...)); err != nil {
		return err
	}
	s.warnings = s.warnings[:0]
	var total wire.OK
	read, loadErr := loaddata.Insert(rows, into, func(sql []byte) error {
		ok, err := s.insertBatch(sql)
		total.Affected += ok.Affected
		return err
	})
	if err := in.Drain(); err != nil {
		return fmt.Errorf("read local file: %w", err)
	}
	if errors.Is(loadErr, loaddata.ErrRowTooLarge) {
		loadErr = errcode.New(errcode.PacketTooLarge, loaddata.MaxRow)
	}
	if loadErr != nil {
		return s.flushErr(s.back.HandleError(loadErr)) // no retry: the client sends its file only once
	}
	s.rowCount = int64(total.Affected)
	total.Info = fmt.Sprintf("Records: %d  Deleted: 0  Skipped: %d  Warnings: %d",
		read, read-min(read, total.Affected), len(s.warnings))
	return s.resp.OK(total, false)
}

// insertBatch runs one INSERT of a LOAD DATA, and retries it after a cutover or reparent.
func (s *Session) insertBatch(sql []byte) (wire.OK, error) {
	autocommit, deadline := !s.back.Tx.Active(), time.Now().Add(s.shared.Backend.WaitPrimary)
	for {
		ok, err := s.insertBatchOnce(sql)
		if err == nil || !autocommit || !errors.Is(err, route.ErrMoved) &&
			!s.back.Route.BufferPlan(s.back.WaitContext(), deadline, err) {
			return ok, err
		}
		s.back.RollbackIfAborted()
		s.back.MarkRetry()
	}
}

func (s *Session) insertBatchOnce(sql []byte) (wire.OK, error) {
	snap := s.back.Route.Snapshot()
	if len(sql) >= largeText {
		n := parse.EstimateMemory(sql, s.back.Mode) + textCopies*len(sql)
		if err := s.back.Memory.Reserve(n); err != nil {
			return wire.OK{}, err
		}
		defer s.back.Memory.Release(n)
	}
	_, slots, _ := parse.Fingerprint(sql, s.back.Mode, nil)
	stmt, err := parse.Parse(sql, s.back.Mode)
	if err != nil {
		return wire.OK{}, err
	}
	p, err := s.buildPlan(sql, slots, stmt, s.env(snap))
	if err != nil {
		return wire.OK{}, err
	}
	r := s.back.Statement(snap)
	ok, err := s.runPlan(r, p, sql, slots, s.resp.Rows(false, false))
	s.back.ReleaseIdleConns()
	s.warnings = append(s.warnings, r.Warnings[:min(len(r.Warnings), backend.MaxWarnings-len(s.warnings))]...)
	return ok, err
}
