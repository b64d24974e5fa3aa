package backups

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/bootstrap"
	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/events"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/backup"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/mysql/clonestream"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

const (
	// serverStallLimit is how long the start or shutdown of a scratch server may make no progress.
	serverStallLimit = 15 * time.Minute
	// sideBufferPool is small, because a verification or an extract runs next to a server in use.
	sideBufferPool = 128 << 20
	// segmentWeight is the progress in bytes that one replayed segment counts for.
	segmentWeight = 16 << 10
	rootAccount   = "'root'@'localhost'"
	// dataPrivileges lets an account of a scratch server run what an application can.
	dataPrivileges = "SELECT, INSERT, UPDATE, DELETE, EXECUTE, TRIGGER, SHOW VIEW, CREATE TEMPORARY TABLES"
)

// recipe describes a data directory as a start and the log that follows it.
type recipe struct {
	archive backup.Archive
	shard   *backupv1.ShardRef
	start   backup.Start
	// cut ends the replay. If it is nil, all of start.Segments is replayed.
	cut *backupv1.Cut
}

func (r *recipe) size() uint64 {
	return backup.DiskBytes(r.start.Base) + uint64(r.start.Segments.Count())*segmentWeight
}

// startsOf returns the starts of a shard from one backup, or from an empty server if id is "".
func startsOf(ctx context.Context, a backup.Archive, shard *backupv1.ShardRef, id string) ([]backup.Start, error) {
	chains, err := a.Log(shard).Chains(ctx)
	if err != nil {
		return nil, err
	}
	var backups []backup.Backup
	if id != "" {
		m, err := a.Manifest(ctx, shard.GetKeyspace(), id)
		if err != nil {
			return nil, err
		}
		backups = append(backups, backup.Backup{Manifest: m})
	}
	return slices.DeleteFunc(backup.Starts(shard, chains, backups), func(s backup.Start) bool {
		return s.Backup != id
	}), nil
}

func errLogMissing(shard *backupv1.ShardRef) error {
	return errcode.New(errcode.BackupDamaged, "log of "+backup.Path(shard), "a segment that replay needs is missing")
}

func recipeForCut(ctx context.Context, a backup.Archive, c *backupv1.Cut) (*recipe, error) {
	starts, err := startsOf(ctx, a, c.GetShard(), c.GetBackup())
	if err != nil {
		return nil, err
	}
	for _, start := range starts {
		if start.Segments.Has(c.GetEnd()) {
			start.Segments, err = a.Log(c.GetShard()).Through(ctx, start.Segments, c.GetEnd().GetSeq())
			return &recipe{archive: a, shard: c.GetShard(), start: start, cut: c}, err
		}
	}
	return nil, errLogMissing(c.GetShard())
}

// scratchServer is a running private server with restored data.
type scratchServer struct {
	*mysqld.Server
	db     *dba.DB
	flavor *flavor.Flavor
	// root is the account of db.
	root credentials.Login
	// position is the data's GTID position. state is its MariaDB binlog state.
	position, state string
	// definers has the accounts to which createDefiners has given all databases.
	definers map[string]bool
}

func (s *Service) initFile() string {
	return filepath.Join(s.cfg.Server.Dir(), mysqld.ScratchDir, "init.sql")
}

// removeScratch kills the scratch server and deletes its files.
func (s *Service) removeScratch(context.Context) error {
	return s.cfg.Server.Scratch(s.initFile(), 0).Discard()
}

// withScratch builds a recipe's data in the scratch server and calls use. It deletes whatever
// remains of the server afterward. report receives the progress towards recipe.size.
func (s *Service) withScratch(
	ctx context.Context, r *recipe, bufferPool int64, report func(uint64), use func(*scratchServer) error,
) (err error) {
	release, err := acquire(ctx, s.scratch)
	if err != nil {
		return err
	}
	defer release()
	report(0) // the wait for another job is over
	if err := s.removeScratch(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.removeScratch(ctx)) }()
	server := &scratchServer{Server: s.cfg.Server.Scratch(s.initFile(), bufferPool), definers: map[string]bool{}}
	server.flavor = server.Binary().Flavor
	if err := errors.Join(checkVersion(server.Binary(), r), s.checkDiskSpace(r.size())); err != nil {
		return err
	}
	if err := os.MkdirAll(server.Dir(), 0o700); err != nil {
		return err
	}
	password := rand.Text()
	server.root = credentials.Login{User: "root", Password: password}
	if err := os.WriteFile(s.initFile(), fmt.Appendf(nil, "CREATE USER IF NOT EXISTS %[1]s;\n%[2]s;\n"+
		"GRANT ALL ON *.* TO %[1]s WITH GRANT OPTION;\n", rootAccount, server.setRootPassword(password)),
		0o600); err != nil {
		return err
	}
	if err := server.unpack(ctx, r, report); err != nil {
		return err
	}
	if err := server.start(ctx); err != nil {
		return fmt.Errorf("start a server on the restored data: %w", err)
	}
	defer server.db.Close()
	// Agents change the sidecar tables outside the binlog.
	have, err := bootstrap.ReadSidecar(ctx, server.db)
	if err == nil {
		err = server.db.Exec(ctx, bootstrap.PlanSidecar(bootstrap.SidecarTables(), have, bootstrap.SidecarVersion)...)
	}
	if err == nil {
		err = server.replay(ctx, r, report)
	}
	if err != nil {
		return err
	}
	return use(server)
}

// start starts the server and opens db, which the caller must close.
func (s *scratchServer) start(ctx context.Context) error {
	ctx, cancel := s.WhileWorking(ctx, serverStallLimit)
	defer cancel()
	if _, err := s.Start(ctx, mysqld.StartOptions{Open: true}); err != nil {
		return err
	}
	s.db = dba.Open(dba.Config{Network: "unix", Addr: s.Socket(), User: s.root.User, Password: s.root.Secret()})
	return nil
}

// receiveClone creates the data directory from a recording. The server first runs on an empty
// directory, as the recipient.
func (s *scratchServer) receiveClone(ctx context.Context, recording io.Reader) error {
	err := s.Initialize(ctx)
	if err == nil {
		err = s.start(ctx)
	}
	if err != nil {
		return fmt.Errorf("start an empty server to unpack the backup: %w", err)
	}
	defer s.db.Close()
	install, installed := s.flavor.ClonePlugin()
	if err := s.db.Exec(ctx, install); err != nil && !errno.Is(err, installed) {
		return fmt.Errorf("install the clone plugin: %w", err)
	}
	version, err := s.db.Query(ctx, "SELECT @@version")
	if err != nil {
		return err
	}
	received := filepath.Join(s.Dir(), "received")
	if err := clonestream.Play(ctx, recording, s.db.Exec, version.Text(0, 0), received); err != nil {
		return fmt.Errorf("unpack the backup: %w", err)
	}
	return s.SwitchToClone(received)
}

// checkVersion fails if the server binary cannot open a recipe's data.
func checkVersion(b mysqld.Binary, r *recipe) error {
	want, version := r.cut.GetFlavor(), r.start.Base.GetServerVersion()
	if r.start.Base != nil {
		want = r.start.Base.GetFlavor()
	}
	usable := want == "" || want == b.FlavorName
	if from, _, err := flavor.Detect(version); usable && err == nil {
		// A physical copy needs crash recovery, which only its own release series can perform.
		usable = from.CanReplicateFrom(b.Flavor) && b.Flavor.CanReplicateFrom(from)
	}
	if !usable {
		return errcode.New(errcode.BackupRefused, fmt.Sprintf("the backup is from %s %s, but this tablet runs %s %s; "+
			"restore it with the same release series", want, version, b.FlavorName, b.Version))
	}
	return nil
}

func (s *scratchServer) setRootPassword(password string) string {
	return "ALTER USER " + rootAccount + " IDENTIFIED " + s.identifiedBy(password) + " ACCOUNT UNLOCK"
}

// identifiedBy returns what follows IDENTIFIED in a statement that sets a password.
func (s *scratchServer) identifiedBy(password string) string {
	method := "WITH " + s.flavor.AuthPlugin() + " BY "
	if s.flavor.IsMariaDB() {
		method = "BY "
	}
	return method + value.String(password)
}

// createDefiners gives each definer of a view or of stored code an account that cannot log in, and
// reports whether it has found a new one. Agents create users' accounts and grants outside the
// binlog, so the server lacks those that are newer than its backup. resetAccounts drops them.
//
// If runsCode is true, clients' statements will fire the code. An account then gets only the
// databases in which it has objects, so that a trigger cannot copy another tenant's rows.
func (s *scratchServer) createDefiners(ctx context.Context, runsCode bool) (found bool, _ error) {
	var statements []string
	err := s.db.EachRow(ctx, "SELECT DEFINER, TRIGGER_SCHEMA FROM information_schema.TRIGGERS UNION "+
		"SELECT DEFINER, ROUTINE_SCHEMA FROM information_schema.ROUTINES "+
		// Every user has a procedure there, which must not give its account that database.
		"WHERE ROUTINE_SCHEMA <> '"+flavor.Sidecar+"' OR NOT "+
		flavor.HasPrefixSQL("DEFINER", flavor.UserAccountPrefix)+" UNION "+
		"SELECT DEFINER, TABLE_SCHEMA FROM information_schema.VIEWS",
		func(row []string) {
			if !strings.HasPrefix(row[0], flavor.AccountPrefix) || s.definers[row[0]] {
				return
			}
			object := "`" + flavor.GrantPattern(row[1]) + "`.*"
			if !runsCode {
				object = "*.*"
				s.definers[row[0]] = true
			}
			account := stored.DefinerSQL(row[0])
			statements = append(statements, "CREATE USER IF NOT EXISTS "+account+" ACCOUNT LOCK",
				"GRANT "+dataPrivileges+" ON "+object+" TO "+account)
		})
	if err == nil {
		err = s.db.Exec(ctx, statements...)
	}
	if err != nil {
		return false, fmt.Errorf("create the accounts of definers: %w", err)
	}
	return len(statements) > 0, nil
}

// unpack creates the data directory. On MariaDB it also sets the position that the backup reports.
func (s *scratchServer) unpack(ctx context.Context, r *recipe, report func(uint64)) (err error) {
	base := r.start.Base
	if base == nil {
		return s.Initialize(ctx)
	}
	dir := r.archive.BaseDir(r.start.Backup, r.shard)
	download := func(ctx context.Context, to io.Writer) error {
		share := float64(backup.DiskBytes(base)) / float64(max(base.GetStream().GetBytes(), 1))
		counted := &countingWriter{to: to, report: func(n uint64) { report(uint64(float64(n) * share)) }}
		return r.archive.Repo.Copy(ctx, counted, dir, base.GetStream())
	}
	var keys []byte
	withoutKeys := func(ctx context.Context, to io.Writer) (err error) {
		keys, err = s.ReceiveKeys(ctx, download, to)
		return err
	}
	if s.flavor.IsMariaDB() {
		err = clone.Unpack(ctx, s.Binary(), s.DataDir(), func(ctx context.Context, to io.Writer) error {
			return pipe(ctx, withoutKeys, func(from io.Reader) error { return copyXbstream(to, from, nil) })
		})
		if err == nil {
			err = errors.Join(restrictOptions(s.DataDir()), s.StoreKeys(s.DataDir(), keys))
		}
		if err == nil {
			s.position, err = clone.Prepare(ctx, s.Server, s.DataDir())
		}
		s.state = base.GetBinlogState()
	} else {
		err = pipe(ctx, withoutKeys, func(from io.Reader) error {
			if base.GetRecorded() {
				if err := s.receiveClone(ctx, from); err != nil {
					return err
				}
			}
			return untar(from, s.DataDir())
		})
		if err == nil {
			err = errors.Join(s.setFilesAside(), s.StoreKeys(s.DataDir(), keys))
		}
	}
	if errors.Is(err, errUnsafe) || errors.Is(err, clonestream.ErrMalformed) {
		return errcode.Wrap(errcode.BackupDamaged, err, dir)
	}
	return err
}

// source returns a clone source that builds a recipe, and calls adjust on the result.
func (s *Service) source(r *recipe, adjust func(context.Context, *dba.DB) error) clone.Source {
	restore := func(ctx context.Context, dir string, report func(uint64)) (position, state string, _ error) {
		err := s.withScratch(ctx, r, 0, report, func(server *scratchServer) error {
			position, state = server.position, server.state
			if err := adjust(ctx, server.db); err != nil {
				return err
			}
			if err := server.resetAccounts(ctx); err != nil {
				return fmt.Errorf("reset the accounts of the restored server: %w", err)
			}
			stopping, cancel := server.WhileWorking(ctx, serverStallLimit)
			defer cancel()
			if killed, err := server.Stop(stopping); killed || err != nil {
				return errors.Join(errors.New("the restored server did not shut down cleanly"), err)
			}
			return os.Rename(server.DataDir(), dir)
		})
		return position, state, err
	}
	return clone.Source{Alias: backup.Donor, Size: r.size(), Restore: restore}
}

// resetAccounts drops the accounts of Pelorus, whose passwords may be old, and leaves root as on a
// new server. The agent then sets the server up with the current credentials.
func (s *scratchServer) resetAccounts(ctx context.Context) error {
	res, err := s.db.Query(ctx, "SELECT User, Host FROM mysql.user WHERE "+flavor.HasPrefixSQL("User", "pelorus_")+
		" OR "+flavor.HasPrefixSQL("User", flavor.AccountPrefix))
	if err != nil {
		return err
	}
	var statements []string
	for i := range res.Rows {
		statements = append(statements,
			s.flavor.DropAccount(flavor.Account{User: res.Text(i, 0), Host: res.Text(i, 1)}))
	}
	if err := s.db.Exec(ctx, statements...); err != nil {
		return err
	}
	if res.Truncated {
		return s.resetAccounts(ctx)
	}
	return s.db.Exec(ctx, s.setRootPassword(""))
}

// detach removes what ties restored data to its original cluster. Redo records remain only if their
// transactions were decided, and no longer name a coordinator that may be live.
func (s *Service) detach(ctx context.Context, db *dba.DB, a backup.Archive, plan *backupv1.Plan, from string) error {
	const sidecar = flavor.Sidecar
	var statements []string
	for _, table := range []string{
		"term_marker", "heartbeat", "decision", "stream", "conflict_key", "cascaded", "cascading_key", "event_queue",
	} {
		statements = append(statements, "DELETE FROM "+sidecar+"."+value.Ident(table))
	}
	res, err := db.Query(ctx, "SELECT TRIGGER_SCHEMA, TRIGGER_NAME FROM information_schema.TRIGGERS WHERE "+
		flavor.HasPrefixSQL("TRIGGER_NAME", reserved.WriteBlockPrefix))
	if err != nil {
		return fmt.Errorf("list write blocks: %w", err)
	}
	for i := range res.Rows {
		statements = append(statements, "DROP TRIGGER "+value.Ident(res.Text(i, 0))+"."+value.Ident(res.Text(i, 1)))
	}
	res, err = db.Query(ctx,
		"SELECT txn_id, coordinator, ROUND(UNIX_TIMESTAMP(created_at) * 1000000) FROM "+sidecar+
			".redo WHERE seq = 0")
	if err == nil && res.Truncated {
		err = fmt.Errorf("there are more than %d; choose another time", dba.MaxRows)
	}
	if err != nil {
		return fmt.Errorf("list unfinished cross-shard transactions: %w", err)
	}
	catalog := a.LogCatalog()
	self := s.cfg.Keyspace + "/" + s.cfg.ShardName
	for i := range res.Rows {
		id := res.Text(i, 0)
		savedAt, err := strconv.ParseInt(res.Text(i, 2), 10, 64)
		if err != nil {
			return fmt.Errorf("read the time of transaction %s: %w", id, err)
		}
		switch decided, err := catalog.Decided(ctx, plan, id, res.Text(i, 1), time.UnixMicro(savedAt)); {
		case err != nil:
			return err
		case decided:
			statements = append(statements, redo.Reassign(id, self),
				redo.InsertDecision(id, redo.Commit, []string{self}))
		default:
			statements = append(statements, redo.DeleteRecord(id))
		}
	}
	if err := db.Exec(ctx, statements...); err != nil {
		return fmt.Errorf("detach the restored data from its cluster: %w", err)
	}
	if from != s.cfg.Keyspace { // a copy should keep the state that it was restored to
		return events.Disable(ctx, db)
	}
	return nil
}

// verify restores a shard's backup, replays its log to the end, and checks every table.
func (s *Service) verify(ctx context.Context, j *job, a backup.Archive, id string, shard *backupv1.ShardRef) error {
	starts, err := startsOf(ctx, a, shard, id)
	if err != nil {
		return err
	}
	if len(starts) == 0 {
		return errLogMissing(shard)
	}
	r := &recipe{archive: a, shard: shard, start: starts[0]}
	j.total.Store(r.size())
	return s.withScratch(ctx, r, sideBufferPool, j.bytes.Store, func(server *scratchServer) error {
		for after := "''"; ; {
			const name = "CAST(CONCAT(TABLE_SCHEMA, '.', TABLE_NAME) AS BINARY)"
			res, err := server.db.Query(ctx, "SELECT TABLE_SCHEMA, TABLE_NAME"+userTables+" AND "+name+" > "+after+
				" ORDER BY "+name+" LIMIT 1000")
			if err != nil || len(res.Rows) == 0 {
				return err
			}
			for i := range res.Rows {
				after = fmt.Sprintf("x'%x'", res.Text(i, 0)+"."+res.Text(i, 1))
				// a restore drops it
				if name := res.Text(i, 1); reserved.IsInternalTable(name) {
					continue
				}
				rows, err := server.checkTable(ctx, res.Text(i, 0), res.Text(i, 1))
				if errors.Is(err, errCorruptTable) {
					return errcode.Wrap(errcode.BackupDamaged, err, a.BaseDir(id, shard))
				} else if err != nil {
					return err
				}
				j.tables.Add(1)
				j.rows.Add(rows)
			}
		}
	})
}

var errCorruptTable = errors.New("CHECK TABLE failed")

// checkTable checks a table and its indexes, and returns its number of rows.
func (s *scratchServer) checkTable(ctx context.Context, database, name string) (uint64, error) {
	table := value.Ident(database) + "." + value.Ident(name)
	res, err := s.db.Query(ctx, "CHECK TABLE "+table)
	if err != nil {
		return 0, fmt.Errorf("check table %s: %w", table, err)
	}
	for i := range res.Rows {
		if row := res.Map(i); row["Msg_type"] == "error" || row["Msg_type"] == "Error" {
			// The text about a row in the wrong partition quotes that row.
			return 0, rowdata.Errorf("%w for %s: %s", errCorruptTable, table, rowdata.Of(row["Msg_text"]))
		}
	}
	if res, err = s.db.Query(ctx, "SELECT COUNT(*) FROM "+table); err != nil {
		return 0, fmt.Errorf("count the rows of %s: %w", table, err)
	}
	return strconv.ParseUint(res.Text(0, 0), 10, 64)
}
