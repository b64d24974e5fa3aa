package backups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/agent/txresolver"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// This file has the job that restores a table or a database. See docs/design/partial-restore.md.

// extraction is the state that an extract job shares with the requests that poll it.
type extraction struct {
	phase    atomic.Int32 // a tabletv1.ExtractPhase
	contents atomic.Pointer[tabletv1.ExtractContents]
	// load has room for one request. The job reads only the first.
	load chan *tabletv1.ExtractLoad
	hold atomic.Bool
	// passwords is the latest RunJobRequest.stream_passwords. It is set before load is.
	passwords atomic.Pointer[map[string]string]
}

func newExtraction() *extraction {
	e := &extraction{load: make(chan *tabletv1.ExtractLoad, 1)}
	e.enter(tabletv1.ExtractPhase_EXTRACT_PHASE_QUEUED)
	return e
}

func (e *extraction) enter(phase tabletv1.ExtractPhase) { e.phase.Store(int32(phase)) }

// poll passes a request on to the job, and returns the job's status.
func (e *extraction) poll(job *tabletv1.RunJobRequest) *tabletv1.ExtractStatus {
	req := job.GetExtract()
	if req.GetLoad() != nil || len(job.GetStreamPasswords()) > 0 {
		e.passwords.Store(&job.StreamPasswords)
	}
	e.hold.Store(req.GetHold())
	if req.GetLoad() != nil {
		select {
		case e.load <- req.GetLoad():
		default:
		}
	}
	status := &tabletv1.ExtractStatus{Phase: tabletv1.ExtractPhase(e.phase.Load()).Enum()}
	if req.GetDescribe() {
		status.Contents = e.contents.Load()
	}
	return status
}

// extract rebuilds a shard at its cut, describes the wanted objects, and copies the tables that a
// later request names.
func (s *Service) extract(ctx context.Context, j *job, source *tabletv1.ExtractSource, lentKeys []byte) error {
	plan := source.GetPlan()
	at := slices.IndexFunc(plan.GetCuts(), func(c *backupv1.Cut) bool {
		return c.GetRestored() && backup.SameShard(c.GetShard(), source.GetShard())
	})
	if at < 0 {
		return fmt.Errorf("the plan does not restore shard %s", backup.Path(source.GetShard()))
	}
	r, err := s.openRecipe(ctx, source.GetUrl(), lentKeys, plan, plan.GetCuts()[at])
	if err != nil {
		return err
	}
	j.total.Store(r.size())
	report := func(done uint64) {
		j.extraction.enter(tabletv1.ExtractPhase_EXTRACT_PHASE_REBUILDING)
		j.bytes.Store(done)
	}
	return s.withScratch(ctx, r, sideBufferPool, report, func(server *scratchServer) error {
		// Under the agent's own keyspace, detach leaves the events as they were. None of them runs.
		if err := s.detach(ctx, server.db, r.archive, plan, s.cfg.Keyspace); err != nil {
			return err
		}
		if err := s.commitDecided(ctx, server); err != nil {
			return fmt.Errorf("complete the cross-shard transactions: %w", err)
		}
		contents, err := server.describe(ctx, source.GetDatabase(), source.GetTable())
		if err != nil {
			return fmt.Errorf("read the restored database %s: %w", source.GetDatabase(), err)
		}
		j.bytes.Store(r.size())
		j.extraction.contents.Store(contents)
		j.extraction.enter(tabletv1.ExtractPhase_EXTRACT_PHASE_READY)
		select {
		case load := <-j.extraction.load:
			j.extraction.enter(tabletv1.ExtractPhase_EXTRACT_PHASE_LOADING)
			return s.load(ctx, j, server, source.GetDatabase(), load)
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// dial opens a session for package move.
func (s *scratchServer) dial(ctx context.Context) (*client.Conn, error) {
	return client.Dial(ctx, client.Config{
		Network: "unix", Addr: s.Socket(), User: s.root.User, Password: s.root.Secret(),
		InitSQL: append(move.SessionSQL(), loader.PatientSessionSQL),
	})
}

// commitDecided replays the redo records that detach has left, as the first primary of a restored
// shard does.
func (s *Service) commitDecided(ctx context.Context, server *scratchServer) error {
	pending, err := server.db.Query(ctx, redo.SelectHeaders(1))
	if err != nil || len(pending.Rows) == 0 {
		return err
	}
	// Gateways have written the statements, so they must not run as root, who can write this host's
	// files. Without EXECUTE, the account passes its privileges to no tenant's routine.
	owner := server.root.Derive(flavor.OwnerAccount, "")
	account := value.String(owner.User) + "@'localhost'"
	if err := server.db.Exec(ctx, "DROP USER IF EXISTS "+account,
		"CREATE USER "+account+" IDENTIFIED "+server.identifiedBy(owner.Secret()),
		"GRANT SELECT, INSERT, UPDATE, DELETE, CREATE TEMPORARY TABLES ON *.* TO "+account); err != nil {
		return err
	}
	if _, err := server.createDefiners(ctx, true); err != nil { // a trigger does not fire without its definer
		return err
	}
	committed, err := txresolver.CommitInScratch(ctx, server.db, server.Socket(), server.root)
	s.cfg.Log.Info("restored_transactions_committed", "count", committed)
	return err
}

// describe returns the definition of one table, or all objects of the database if table is "".
func (s *scratchServer) describe(ctx context.Context, database, table string) (*tabletv1.ExtractContents, error) {
	contents := new(tabletv1.ExtractContents)
	res, err := s.db.Query(ctx, "SELECT DEFAULT_COLLATION_NAME FROM information_schema.SCHEMATA "+
		"WHERE SCHEMA_NAME = "+value.String(database))
	if err != nil || len(res.Rows) == 0 {
		return contents, err
	}
	contents.Collation = new(res.Text(0, 0))
	conn, err := s.dial(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var only []string
	if table != "" {
		only = []string{table}
	}
	definitions, err := tabledef.Definitions(ctx, conn, database, only)
	if err != nil {
		return nil, err
	}
	for _, definition := range definitions {
		// MariaDB also finds a table whose name differs in case, which has another vschema entry.
		isOther := table != "" && definition.Name != table
		if isOther || reserved.IsInternalTable(definition.Name) {
			continue
		}
		create, err := tabledef.ReadDefinition(ctx, conn, database, definition.Name)
		if err != nil {
			return nil, err
		}
		contents.Tables = append(contents.Tables,
			&tabletv1.ExtractedTable{Name: &definition.Name, Create: []byte(create)})
	}
	if table != "" {
		return contents, nil
	}

	if contents.Objects, err = (objects.Database{DB: s.db, Name: database}).Read(ctx); err != nil {
		return nil, err
	}
	contents.SequencePositions = map[string]string{}
	for _, o := range contents.GetObjects().GetObjects() {
		if !stored.IsSequence(o) {
			continue
		}
		res, err := s.db.Query(ctx,
			"SELECT next_not_cached_value FROM "+value.Ident(database)+"."+value.Ident(o.GetName()))
		if err != nil || len(res.Rows) == 0 {
			return nil, errors.Join(fmt.Errorf("read the position of sequence %s", o.GetName()), err)
		}
		contents.SequencePositions[o.GetName()] = res.Text(0, 0)
	}
	return contents, nil
}
