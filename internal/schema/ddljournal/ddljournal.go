// Package ddljournal runs one DDL statement, together with its change of the vschemas and of the
// global indexes, so that it takes effect on all shards or on none. Gateways and schema apply share
// it. See docs/design/journaled-ddl.md.
//
// The statement is a workflow whose first owner is the process that has received it. That process
// checks all shards, and runs the statement on the one where it is likeliest to fail. A failure
// there has changed nothing. A success is the decision, after which the other shards follow. A
// control node takes over if the owner dies.
package ddljournal

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/ddlv1"
	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/schema/indexddl"
	"github.com/pelorusdb/pelorus/internal/sql/constraint"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

// ErrRestart means that nothing has changed, and that the caller must plan the statement again and
// repeat Runner.Run with the same Progress.
var ErrRestart = errors.New("the statement must be planned again")

// ErrNoBinlog is the result of Cluster.HasLogged in a process that cannot read binlogs.
var ErrNoBinlog = errors.New("only a control node can find out whether a shard has run the statement")

// Account selects the account of a connection.
type Account uint8

// The accounts.
const (
	// AsClient is the account of the statement's author, with the author's session settings.
	AsClient Account = iota
	// AsSystem reads and locks definitions, and runs the DDL that Pelorus derives. It never reads
	// rows, because a user may have replaced a table with a view.
	AsSystem
	// AsReader is flavor.SequenceAccount, which checks rows.
	AsReader
)

// SetupSQL returns what must have run on the connections of AsSystem and AsReader. A wait for a
// metadata lock stalls all other users of the table, so it is as short as MySQL allows.
func SetupSQL() string {
	return "SET NAMES utf8mb4, lock_wait_timeout = 1, foreign_key_checks = 0, autocommit = 1, " +
		"sql_mode = 'NO_ENGINE_SUBSTITUTION' /*!80400 , restrict_fk_on_non_standard_key = OFF */"
}

// Conn is a connection to a primary.
type Conn struct {
	*client.Conn
	// Key signs the notes on the client's statement. It is that of the gateways' account.
	Key *marker.Key
	// ProofKey is the redo.Key of that account, for routineddl.Call.
	ProofKey []byte
	// HoldsLocks is true if a connection of AsReader is the client's own, under LOCK TABLES.
	HoldsLocks bool
	// Release gives the connection up. It must be closed unless it is reusable.
	Release func(reusable bool)
	// Watch, if set, lets a KILL of the client's statement reach the connection until stop is
	// called.
	Watch func() (stop func())
}

// Session is the part of a client's session that a control node must reproduce.
type Session struct {
	// User is nil for a statement of schema apply that involves no stored code.
	User *ddlv1.User `json:"-"`
	// Settings is a SET statement, or "".
	Settings string
	// Variables is a SET statement for the user variables from which CREATE TABLE ... SELECT
	// derives columns, or "". A gateway's connections have them already.
	Variables string `json:",omitempty"`
}

// Cluster is how an owner of a statement reaches servers and gateways. Connect and Announce must be
// safe for concurrent use.
type Cluster interface {
	// Connect returns a connection to the primary of a shard, with database as its default.
	Connect(ctx context.Context, as Account, session Session, database, shard string) (*Conn, error)
	// HasLogged reports whether the binlog of a shard has a statement after a GTID position.
	HasLogged(ctx context.Context, database, shard, after string, sql []byte) (bool, error)
	// Announce sends a change or a phase to all gateways, and waits for them.
	Announce(ctx context.Context, change bus.SchemaChange) error
	// Fence is gatewayfence.Fence.Require.
	Fence(ctx context.Context, changes ...gatewayfence.Change) error
	// IndexServers returns the way to the index tables of a database.
	IndexServers(ctx context.Context, database string) (indexddl.Servers, error)
	// ResetCounters makes the AUTO_INCREMENT counters of tables follow their shards.
	ResetCounters(ctx context.Context, database string, tables []string)
}

// Client is the Cluster of the process that has received a statement, and can therefore plan it.
type Client interface {
	Cluster
	// Schema returns the vschemas, and the catalogs of the databases. If suspects is not nil, it
	// first asks the servers for changes to the tables of those names.
	Schema(ctx context.Context, databases, suspects []string) (constraint.Schema, error)
	// Query implements constraint.Query, and leaves no transaction open.
	Query(ctx context.Context, database, sql string) (map[string][]string, error)
	// Translate returns what the servers run for a statement that has the clients' names of
	// databases. That is the statement itself, and then any that empty its dependent tables.
	Translate(ctx context.Context, sql []byte) ([]ShardSQL, error)
	// Migrate has a control node run a migration, and waits for its end. It adds the session's
	// settings to spec. An error keeps errcode.NotOnline, NoControlNode and WorkflowConflict.
	Migrate(ctx context.Context, spec *migrationv1.Spec, table string) error
}

// ShardSQL is a statement for every shard of a database.
type ShardSQL struct {
	Database string
	SQL      []byte
}

// Statement is a DDL statement that the caller has authorized. It is not about a temporary table.
type Statement struct {
	SQL []byte
	// Tree is DDL, which may be inside SET STATEMENT.
	Tree parse.Statement
	Mode parse.Mode
	// Database is that of unqualified names.
	Database string
	Session  Session
	// By names the author in the journal.
	By string

	NoKeyChecks     bool // foreign_key_checks is off
	NonStandardKeys bool // restrict_fk_on_non_standard_key is off
	NotUTF8         bool // the client's character set is not UTF-8
	HoldsLocks      bool // LOCK TABLES is in effect on the connections of AsClient
	MayNotRead      bool // the author lacks SELECT on a table that the statement alters or refers to
	// MayHaveTemporary is true if those connections may have temporary tables.
	MayHaveTemporary bool

	// Direct leaves a statement that changes no vschema to the caller.
	Direct bool
	// AllowBlocking lets an ALTER TABLE that cannot run online block the writes of a large table.
	AllowBlocking bool
	// HasBinlog, if set, reports whether a keyspace has a merged binlog. Direct then does not keep
	// a statement on several shards out of the journal.
	HasBinlog func(keyspace string) bool
	// Swaps, if set, returns the swaps of a database, so that most renames need not read etcd.
	Swaps func(database string) []*topov1.TableSwap
	// AtHome is true for TRUNCATE of an unsharded table, which only the shard with its rows runs.
	// It is left to the caller unless those go to the trash.
	AtHome bool
	// Name, if set, starts the names of the statement's workflows; see topo.DDLWorkflowID. A hyphen
	// follows it. RequestDigest goes into their specs.
	Name          string
	RequestDigest []byte
	// Fill, if set, inserts and commits the rows of a new table. If it fails, or the caller dies
	// first, the table is dropped.
	// Until it returns, the table has the mark of the workflow whose ID it gets.
	Fill func(workflow string) error

	// Locks are the caller's locks in etcd. The statement fails unless they outlast the creation of
	// its workflow.
	Locks []topo.Cmp
	// Guarded, if set, has the barriers against which the caller has checked the statement's stored
	// code. If a batched statement has begun since, the statement is planned again.
	Guarded *vschema.Cluster
	// Interrupt ends when the client gives the statement up. That has no effect after the decision.
	Interrupt context.Context
	Progress  *Progress
}

// Progress carries the limits of one statement across its restarts. Start with the zero value.
type Progress struct {
	began    time.Time
	restarts int
	// carried has each database's generation after carrySwaps. Its fence makes a gateway plan the
	// statement again, which must not record the same swaps once more.
	carried map[string]uint64
	// hasWidened serves the same purpose for WidenSwaps.
	hasWidened bool
	// lockWait is the session's lock_wait_timeout, or nil until a wait needs it.
	lockWait *time.Duration
	// keepFailures has the reason of each attempt that could not put the tables into the trash.
	keepFailures []string
	// needsRenameSince is when an attempt that allowed the trash only copies has failed, or zero.
	needsRenameSince time.Time
	// detour is the plan whose placement.Detour has unsharded the table, or nil.
	detour *decision
}

// Result is the outcome of a statement that has succeeded, or that is left to the caller.
type Result struct {
	// Remaining, if not nil, has passed all checks, and the caller must run it in place of its
	// statement. That is the case if it changes no vschema, and is Direct or needs only one server.
	Remaining []byte
	// Redefined is the fence that must follow Remaining, if writes depend on what that changes.
	Redefined []gatewayfence.Change
	OK        wire.OK
	Warnings  []Warning
	// Notices are warnings of Pelorus itself, from package errcode. They can accompany Remaining.
	Notices []error
	// Before is the schema from which the statement was planned. The Tables of Database may have
	// come to lack global indexes since.
	Before   constraint.Schema
	Database string
	Tables   []string
}

// Warning is a row of a server's SHOW WARNINGS.
type Warning struct {
	Level string
	Code  uint16
	Text  string
}

// Runner runs the statements of one process. It is safe for concurrent use.
type Runner struct {
	Topo *topo.Topo
	// Owner names the process in the journal.
	Owner  string
	Sealer rowdata.Sealer
	Log    *slog.Logger

	finished atomic.Uint64
	// fencedMarks has the databases that WidenSwaps has fenced for compound statements.
	fencedMarks sync.Map
}
