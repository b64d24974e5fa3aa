// Package definitions reads the CREATE statements of a database, and has the server normalize those
// of a schema file.
//
// A file runs in a scratch database, outside the binlog, under a temporary account that has
// privileges on nothing else. The account cannot turn the binlog back on, because only CREATE,
// ALTER and DROP statements are sent, and events are created as disabled. The database and the
// account are dropped afterwards, or after a crash by Service.Run.
package definitions

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/schema/routineddl"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/schemadiff"
)

const (
	scratchDatabase = flavor.Sidecar + "_scratch"
	// scratchAccount has the prefix with which a fence ends its sessions.
	scratchAccount = flavor.AccountPrefix + "scratch"
	// cleanupInterval is the time between searches for orphans, and the limit for dropping them.
	cleanupInterval = time.Minute
	maxErrors       = 10
	sessionSQL      = "SET NAMES utf8mb4, lock_wait_timeout = 10, sql_quote_show_create = 1"
)

// errFile marks the errors that the schema file caused.
var errFile = errors.New("load the schema file")

// Service implements DefinitionService.
type Service struct {
	db       *dba.DB
	keyspace string
	database Resolver
	log      *slog.Logger
	scratch  chan struct{} // holds a token while the scratch database is in use
}

// Resolver returns name, or the name of the keyspace's first database for "".
type Resolver func(ctx context.Context, name string) (string, error)

// New creates a Service.
func New(db *dba.DB, keyspace string, database Resolver, log *slog.Logger) *Service {
	return &Service{db: db, keyspace: keyspace, database: database, log: log, scratch: make(chan struct{}, 1)}
}

// Run drops the scratch database and account that a crash or a clone has left, until ctx is done.
// A server that refuses all writes keeps them until it becomes writable.
func (s *Service) Run(ctx context.Context) {
	for wait := time.Second; retry.Sleep(ctx, wait) == nil; wait = min(2*wait, cleanupInterval) {
		select {
		case s.scratch <- struct{}{}:
			if err := s.cleanUp(ctx); err != nil {
				s.log.Debug("cannot drop the scratch database", "error", err)
			}
			<-s.scratch
		default:
		}
	}
}

// cleanUp drops the scratch databases and account if they exist. The caller holds the token.
func (s *Service) cleanUp(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cleanupInterval)
	defer cancel()
	found, err := s.db.Query(ctx, "SELECT SCHEMA_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME REGEXP "+
		value.String("^"+scratchDatabase+"(_[0-9]+)?$")+" ORDER BY LENGTH(SCHEMA_NAME) DESC")
	if err != nil || len(found.Rows) == 0 { // scratchDatabase is created first and dropped last
		return err
	}
	var drops []string
	for i := range found.Rows {
		drops = append(drops, "DROP DATABASE IF EXISTS "+value.Ident(found.Text(i, 0)))
	}
	return s.db.Session(ctx, func(c *dba.Conn) error {
		fl, _, err := flavor.Detect(c.Version())
		if err != nil {
			return err
		}
		return c.Exec(ctx, append([]string{sessionSQL, fl.NoBinlog(), "SET foreign_key_checks = 0",
			fl.DropAccount(flavor.Account{User: scratchAccount})}, drops...)...)
	})
}

// ReadDefinitions implements the RPC. It returns InvalidArgument if the server or the parser
// refuses the file.
func (s *Service) ReadDefinitions(
	ctx context.Context, req *connect.Request[tabletv1.ReadDefinitionsRequest],
) (*connect.Response[tabletv1.ReadDefinitionsResponse], error) {
	out := new(tabletv1.ReadDefinitionsResponse)
	dbName, err := s.database(ctx, req.Msg.GetDatabase())
	if err != nil {
		return nil, err
	}
	clientName := cmp.Or(req.Msg.GetClientDatabase(), s.keyspace)
	err = s.db.Session(ctx, func(c *dba.Conn) error {
		fl, _, err := flavor.Detect(c.Version())
		if err != nil {
			return err
		}
		out.ServerVersion = new(c.Version())
		if out.Current, err = read(ctx, c, dbName); err == nil && req.Msg.File != nil {
			out.File, err = s.normalize(ctx, c, fl, req.Msg.GetFile(), clientName, dbName)
		}
		return err
	})
	switch {
	case errors.Is(err, errFile):
		return nil, connect.NewError(connect.CodeInvalidArgument, err)
	case err != nil:
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	return connect.NewResponse(out), nil
}

// normalize loads a file into the scratch database and reads it back. admin's default database must
// be the one that the file describes, and names are those by which it may refer to that.
func (s *Service) normalize(
	ctx context.Context, admin *dba.Conn, fl *flavor.Flavor, file string, names ...string,
) (out *tabletv1.Definitions, err error) {
	mode := parse.Mode{MariaDB: fl.IsMariaDB(), Version: fl.Version().Number()}
	statements, err := schemadiff.ParseFile(file, mode, names...)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errFile, err)
	}
	for i, st := range statements {
		// The server would call such a function when admin describes the file's views.
		if err := routineddl.Check([]byte(st.SQL), mode); err != nil {
			return nil, fmt.Errorf("%w: line %d: %w", errFile, st.Line, err)
		}
		statements[i].SQL = asApplied(st.SQL, mode)
	}
	select {
	case s.scratch <- struct{}{}:
		defer func() { <-s.scratch }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { err = errors.Join(err, s.cleanUp(context.WithoutCancel(ctx))) }()
	account := flavor.Account{User: scratchAccount, Password: "a-1" + rand.Text()}
	if err := errors.Join(s.cleanUp(ctx), createScratch(ctx, admin, fl, account)); err != nil {
		return nil, fmt.Errorf("create the scratch database: %w", err)
	}
	others := standIns{
		admin: admin, keyspace: s.keyspace, scratchOf: map[string]string{}, created: map[schemadiff.Foreign]bool{},
	}
	if others.first, err = s.database(ctx, ""); err != nil {
		return nil, err
	}
	for i, st := range statements {
		if statements[i].SQL, err = others.substitute(ctx, st.SQL, mode); err != nil {
			return nil, err
		}
	}
	restricted := dba.Open(s.db.As(account.User, account.Password))
	defer restricted.Close()
	if err := restricted.Session(ctx, func(c *dba.Conn) error {
		if err := c.Exec(ctx, sessionSQL, fl.NoBinlog(), "SET foreign_key_checks = 0",
			"USE "+scratchDatabase); err != nil {
			return err
		}
		return load(ctx, c, statements, others.scratchOf)
	}); err != nil {
		return nil, err
	}
	if out, err = read(ctx, admin, scratchDatabase); err != nil {
		return nil, err
	}
	for _, o := range out.Objects {
		o.Create = []byte(schemadiff.WithRealDatabases(string(o.GetCreate()), others.scratchOf))
		for _, st := range statements { // a dump defines each view twice
			if st.Kind == o.GetKind() && st.Name == o.GetName() {
				o.Source = &st.Source
			}
		}
	}
	return out, nil
}

// asApplied returns a statement with the storage engine that "schema apply" would give it. A file
// that names MyISAM would otherwise never equal the database.
func asApplied(sql string, mode parse.Mode) string {
	tree, err := parse.Parse([]byte(sql), mode)
	x := ddl.Of(tree)
	if err != nil || x == nil { // the server reports it
		return sql
	}
	// An engine that is refused remains in the result, as a difference that cannot be applied.
	if substitution, _ := ddl.WithInnoDB([]byte(sql), x, mode); substitution != nil {
		return string(substitution.SQL)
	}
	return sql
}

func createScratch(ctx context.Context, admin *dba.Conn, fl *flavor.Flavor, account flavor.Account) error {
	defaults, err := admin.Query(ctx, "SELECT @@character_set_database, @@collation_database", 1)
	if err != nil {
		return err
	}
	skipsBinlog := "SESSION_VARIABLES_ADMIN"
	if fl.IsMariaDB() {
		skipsBinlog = "BINLOG ADMIN"
	}
	to := " TO " + value.String(account.User) + "@'%'"
	list := append([]string{fl.NoBinlog(), "CREATE DATABASE " + scratchDatabase + " CHARACTER SET " +
		defaults.Text(0, 0) + " COLLATE " + defaults.Text(0, 1)}, fl.CreateAccount(account)...)
	return admin.Exec(ctx, append(list, "GRANT "+skipsBinlog+" ON *.*"+to,
		"GRANT SELECT, INSERT, CREATE, DROP, REFERENCES, INDEX, ALTER, EXECUTE, CREATE VIEW, SHOW VIEW, "+
			"CREATE ROUTINE, ALTER ROUTINE, EVENT, TRIGGER ON `"+flavor.GrantPattern(scratchDatabase)+"`.*"+to)...)
}

// load runs the statements. It repeats the views and triggers that fail, because a file may define
// them before the objects that they use. scratchOf is that of standIns.
func load(ctx context.Context, c *dba.Conn, statements []schemadiff.Statement, scratchOf map[string]string) error {
	for len(statements) > 0 {
		var again []schemadiff.Statement
		var errs []error // any of them may cause the others
		for _, s := range statements {
			err := c.Exec(ctx, s.SQL)
			if errno.Of(err) == 0 {
				if err != nil {
					return err
				}
				continue
			}
			// The account can read no keyspace, so the message quotes only the caller's own file.
			message := schemadiff.WithRealDatabases(rowdata.Reveal(err), scratchOf)
			err = fmt.Errorf("%w: line %d: %s", errFile, s.Line, strings.ReplaceAll(message, scratchDatabase+".", ""))
			if s.Kind != schemadiff.View && s.Kind != schemadiff.Trigger {
				return err
			}
			again, errs = append(again, s), append(errs, err)
		}
		if len(again) == len(statements) {
			return errors.Join(errs[:min(len(errs), maxErrors)]...)
		}
		statements = again
	}
	return nil
}
