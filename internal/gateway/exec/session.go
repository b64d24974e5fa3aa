package exec

import (
	"context"
	"sync"

	"github.com/pelorusdb/pelorus/internal/gateway/gather"
	"github.com/pelorusdb/pelorus/internal/gateway/hotkeys"
	"github.com/pelorusdb/pelorus/internal/gateway/locations"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/globalindex"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// Session gives the executor access to the client session's transaction, settings and connections.
type Session interface {
	Querier
	Gatherer
	Indexer
	Snapshotter
	Locker
	// EnterTxn makes the following queries atomic across shards, until exit is called with the
	// outcome.
	EnterTxn(ctx context.Context) (exit func(err error) error, err error)
	// InTransaction reports whether the statement runs in a client transaction.
	InTransaction() bool
	// Sequence reserves n values and returns the first.
	Sequence(ctx context.Context, seq *vschema.Table, n int64) (first int64, err error)
	// Interrupted returns the reason why the statement was killed, or nil.
	Interrupted() error
	// AdmitScatter precedes a search of several shards that no key has selected. An error fails the
	// statement.
	AdmitScatter() error
	// SetFoundRows sets the value of FOUND_ROWS() after the statement.
	SetFoundRows(n uint64)
	// Note adds a note to the statement's warnings.
	Note(code uint16, text string)
	// MarkWarnings returns a function that discards the warnings that the statement gets from now
	// on.
	MarkWarnings() (dropLater func())
	// Describers divides the databases that serve and that the user may see among shards that have
	// them. It returns each shard once, and at least one.
	Describers(databases []string) []Describer
	Mode() parse.Mode
	Limits() Limits
	// HotKeys counts the keys by which statements are routed. It may be nil.
	HotKeys() *hotkeys.Tracker
	MariaDB() bool
}

// Describer is a shard that answers for some databases in information_schema.
type Describer struct {
	Shard     ShardRef
	Databases []string
}

// Querier is the part of a Session that sends statements to shards.
type Querier interface {
	// Shards returns the serving shards of a database, sorted by range.
	Shards(database string) ([]vschema.ShardInfo, error)
	// Query runs a statement in the session's open transaction, beginning it on the shard if
	// necessary. Without a transaction it uses autocommit. Different shards may be queried
	// concurrently. A shard may be queried again only after its previous Rows are closed, even
	// through another database: a transaction has one connection for all of them.
	Query(ctx context.Context, sh ShardRef, q Query) (Rows, error)
	// CanSend reports whether Send needs no round trip on an open connection.
	CanSend() bool
	// Send is like Query but does not wait for the response, so that one goroutine can query
	// several shards. The caller must call receive once.
	Send(ctx context.Context, sh ShardRef, q Query) (receive func() (Rows, error))
	// Autonomous runs a statement outside the transaction, on a separate connection.
	Autonomous(ctx context.Context, sh ShardRef, q Query) (Rows, error)
	// KeepsConns reports whether queries run on connections that the session must keep. Otherwise a
	// query can be abandoned by canceling its context, which closes its connection.
	KeepsConns() bool
}

// Gatherer is the part of a Session that a plan.Gather needs.
type Gatherer interface {
	// Finisher returns a connection for the temporary tables of op, to a server that op allows.
	Finisher(ctx context.Context, op *plan.Gather) (Finisher, error)
	// ColumnTypes is gather.Describe on a shard.
	ColumnTypes(ctx context.Context, sh ShardRef, query []byte) ([]gather.Column, error)
	// ExactDefault is catalog.Column.DefaultSQL, but asks the shard if that may be inexact. A
	// TIMESTAMP is in the session's time zone, unless inUTC is true.
	ExactDefault(ctx context.Context, sh ShardRef, table string, column *catalog.Column, inUTC bool) (string, error)
	Catalog() *catalog.Catalog
}

// Locker is the part of a Session that a plan.OrderedLock needs.
type Locker interface {
	// QueryLatest runs a query on a shard's primary, outside the transaction but with the session's
	// settings. It sees the latest committed rows, or also the uncommitted ones. The caller must
	// close the rows before it waits for anything else.
	QueryLatest(ctx context.Context, sh ShardRef, q Query, uncommitted bool) (Rows, error)
	// IsUp reports whether a shard has a healthy primary.
	IsUp(sh ShardRef) bool
	// HasWritten reports whether the transaction may have changed rows.
	HasWritten() bool
	// HasWrittenInputs reports whether it may have changed one of the statement's tables.
	HasWrittenInputs() bool
	// TablesLocked reports whether LOCK TABLES is in effect. Only the session's own connections can
	// then read its tables.
	TablesLocked() bool
	// WatchMoves must precede the queries that lock rows on several shards, unless a global index
	// shows whether they have missed a row that moves between those. byShardingKey is true if the
	// statement lists the rows' sharding keys. After an error, the caller must undo the statement,
	// which the session may then run again. The shards of all calls for a statement add up.
	WatchMoves(shards []ShardRef, byShardingKey bool) error
}

// UndoGuess takes a shard out of the transaction if it has joined only for a guess that has found
// no row. failure is the error of that attempt, or nil, and isRefuted is Hint.IsRefuted. The result
// is nil if the statement can continue.
type UndoGuess func(failure error, isRefuted func() bool) error

// Indexer is the part of a Session that global indexes need. It is safe for concurrent use.
type Indexer interface {
	// QueryIndex runs q on a shard's primary, outside the transaction and without the user's
	// privileges or settings, and returns the rows of its read. It waits through a failover. After
	// a cutover it fails with an error that starts the statement again. See also ErrIndexUnusable
	// and ErrIndexDropped. sh may be AnyShard if q has no table.
	QueryIndex(ctx context.Context, sh ShardRef, q IndexQuery) ([][][]byte, error)
	// Collations returns the gateway's globalindex.Hasher.Cache.
	Collations() *sync.Map
	// Releases returns the gateway's record of the entries that it has released.
	Releases() *Releases
	// Locations returns the cache behind Executor.GuessShard. It may be nil.
	Locations() *locations.Cache
	// HoldsReadLease reports whether the statement's next read of a shard cannot return the old
	// copy of a unique value that another shard has already committed. It does not wait.
	HoldsReadLease(ShardRef) bool
	// BeginGuess must precede the queries on a guessed shard, and no query may be running. It
	// returns nil if the shard is down, or could not leave the transaction again.
	BeginGuess(sh ShardRef) UndoGuess
	// IndexAccess says how the statement may search a readable index. lock is true if it writes or
	// has a locking clause. Unlike the other methods, it must not be called while a query runs.
	IndexAccess(x *globalindex.Index, lock bool) IndexAccess
}
