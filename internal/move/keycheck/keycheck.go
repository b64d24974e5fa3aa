// Package keycheck finds the orphans of a remote foreign key: child rows whose parent no shard has.
// DDL uses it to validate a new key, and pelorus verify to check an existing one. Applications may
// write both tables meanwhile. See docs/design/foreign-keys.md.
//
// A Checker reads the child in chunks, and looks its values up in batches without locks. It reports
// a row only after it has seen, under locks on both tables, that the row exists and its parent does
// not.
package keycheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/chunk"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

const (
	// batchRows is the size of a chunk, and the most rows that a Checker holds at a time.
	batchRows = 2000
	// unseekableRows is the size of a chunk for which the server must scan the whole table.
	unseekableRows = 1_000_000

	// sessionSQL follows move.SessionSQL. The lock wait is short because no server sees a deadlock
	// across shards, in which the check must be the one to give way. The write timeout is long
	// because a scan pauses while its rows are looked up.
	sessionSQL = "SET autocommit = 1, innodb_lock_wait_timeout = 1, lock_wait_timeout = 30, " +
		"net_write_timeout = 600, sql_select_limit = 18446744073709551615, sql_big_selects = 1"
	// isolationSQL makes a locking read of a missing row lock its place.
	isolationSQL = "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ"
)

// Key is a remote foreign key with the places of its rows. A workflow can store it as JSON.
type Key struct {
	// ParentDatabase is the name that clients use, and empty for Database.
	catalog.ForeignKey
	Database, Table string
	// Shards and ParentShards are the serving shards that can have rows of the child and of the
	// parent, sorted by range. One stands for all copies of a reference table.
	Shards, ParentShards []vschema.ShardInfo
	ParentPlacement      placement.Target
}

// KeyOf describes a key of a compiled vschema.
func KeyOf(key *vschema.ForeignKey) Key {
	k := Key{
		ForeignKey: key.ForeignKey, Database: key.Child.Database.Name, Table: key.Child.Name,
		Shards: shardsWithRows(key.Child), ParentShards: shardsWithRows(key.Parent),
	}
	if len(k.ParentShards) > 1 {
		k.ParentPlacement = placement.TargetOf(key.Parent)
	}
	return k
}

func shardsWithRows(t *vschema.Table) []vschema.ShardInfo {
	db := t.Database
	id := t.KeyspaceID()
	switch t.Placement() {
	case vschema.Sharded:
		return db.Shards
	case vschema.Reference:
		id = db.Home
	}
	at := vschema.Locate(db.Shards, id)
	if at < 0 { // the database of a parent can be missing
		return nil
	}
	return db.Shards[at : at+1]
}

// Dial connects to the primary of a shard, with an account that may read the tables of a database,
// which must be the connection's default. The Checker changes the session's settings, so discard
// must close the connection.
type Dial func(ctx context.Context, database, shard string) (conn *client.Conn, discard func(), err error)

// Orphan is a child row without a parent. Both fields are row data.
type Orphan struct {
	// Row is the row's key. It is nil if the table has none, and the Orphan then stands for all
	// rows of a batch that have the Value.
	Row   move.Key
	Value move.Key // of the foreign key's columns
}

// Result describes the progress of Checker.Check.
type Result struct {
	Orphans []Orphan
	// Undecided counts the rows that may be orphans, but that stayed locked by other transactions.
	Undecided int
	// Upto is the key of the last row so far, after which a later call can go on. It is nil in the
	// last Result. A Result with Partial has none, because its chunk has more rows.
	Upto    move.Key
	Partial bool
}

// Checker checks one key. It is not safe for concurrent use, and must be closed.
type Checker struct {
	key     Key
	dial    Dial
	parents []*session // by position in key.ParentShards; nil until used
	// parent is nil if the table is missing, so that no row has a parent.
	parent        *move.Table
	parentColumns move.ColumnSet
	// tablesLocked is true for HasOrphanWhileLocked.
	tablesLocked bool
}

type session struct {
	*client.Conn
	discard  func()
	hasLocks bool
	// database is the server's name for the default database at the start. Under LOCK TABLES,
	// another session can share the connection and change that default.
	database string
}

func (s *session) qualify(t *move.Table) string {
	return value.Ident(s.database) + "." + value.Ident(t.Name)
}

// close does nothing if s is nil.
func (s *session) close() {
	if s != nil {
		s.discard()
	}
}

// Open returns a Checker for a key.
func Open(ctx context.Context, key Key, dial Dial) (*Checker, error) {
	return open(ctx, &Checker{key: key, dial: dial})
}

func open(ctx context.Context, c *Checker) (*Checker, error) {
	c.parents = make([]*session, len(c.key.ParentShards))
	if err := c.loadParent(ctx); err != nil {
		c.Close()
		return nil, fmt.Errorf("read the parent of foreign key %s: %w", c.key.Name, err)
	}
	return c, nil
}

func (c *Checker) loadParent(ctx context.Context) error {
	if len(c.parents) == 0 {
		return nil
	}
	s, err := c.parentSession(ctx, 0)
	if err != nil {
		return err
	}
	c.parent, err = s.load(ctx, c.key.ParentTable)
	if errors.Is(err, tabledef.ErrNoTable) {
		return nil
	}
	if err == nil {
		c.parentColumns, err = c.parent.ColumnSet(c.key.ParentColumns...)
	}
	return err
}

// Close ends the sessions.
func (c *Checker) Close() {
	for _, s := range c.parents {
		s.close()
	}
}

func (c *Checker) connect(ctx context.Context, database, shard string) (*session, error) {
	conn, discard, err := c.dial(ctx, database, shard)
	if err != nil {
		return nil, err
	}
	settings := []string{sessionSQL, isolationSQL}
	if c.tablesLocked {
		settings = []string{lockedSessionSQL}
	}
	if err := conn.ExecAll(ctx, append(move.SessionSQL(), settings...)...); err != nil {
		discard()
		return nil, err
	}
	_, rows, err := conn.QueryAll(ctx, "SELECT DATABASE()")
	if err != nil {
		discard()
		return nil, err
	}
	return &session{Conn: conn, discard: discard, database: rows[0][0].String()}, nil
}

func (c *Checker) parentSession(ctx context.Context, shard int) (_ *session, err error) {
	if c.parents[shard] == nil {
		database := cmp.Or(c.key.ParentDatabase, c.key.Database)
		c.parents[shard], err = c.connect(ctx, database, c.key.ParentShards[shard].Name)
	}
	return c.parents[shard], err
}

// load reads a table of the default database, whose name on the servers only the session knows.
func (s *session) load(ctx context.Context, table string) (*move.Table, error) {
	return tabledef.LoadOne(ctx, s.Conn, s.database, table)
}

// Check checks the child's rows on one of Key.Shards. It first calls start with the table's
// move.Table.KeyDigest, which returns the key after which to begin, or false to skip the shard. It
// then calls record for each batch, and stops at its first error. The error wraps
// tabledef.ErrNoTable if the child is missing.
func (c *Checker) Check(
	ctx context.Context, shard string, start func(keyDigest uint64) (move.Key, bool), record func(Result) error,
) error {
	reader, err := c.connect(ctx, c.key.Database, shard)
	if err != nil {
		return err
	}
	defer reader.close()
	s := &scan{Checker: c, shard: shard, record: record}
	defer func() { s.locker.close() }()
	if s.child, err = reader.load(ctx, c.key.Table); err != nil {
		return err
	}
	if s.columns, err = s.child.ColumnSet(c.key.Columns...); err != nil {
		return err
	}
	s.parentPlacement = s.placeParents()
	after, isWanted := start(s.child.KeyDigest())
	if !isWanted {
		return nil
	}
	chunks := chunk.NewScan(s.child, after, chunk.NewSizer(chunk.Fixed(batchRows, unseekableRows)))
	for !chunks.Done() {
		next, err := chunks.Next(ctx, reader)
		if err != nil {
			return err
		}
		rows, err := s.checkRange(ctx, reader, next.Range)
		if err != nil {
			return err
		}
		chunks.Observe(next, chunk.Result{Rows: rows})
	}
	return nil
}

// errFound ends the scan of HasOrphan.
var errFound = errors.New("a row has no parent")

// HasOrphan reports whether any row violates a key. Like a server, it waits for the transactions
// that have locked a row in doubt, and then fails with a lock wait timeout.
func HasOrphan(ctx context.Context, key Key, dial Dial) (bool, error) {
	return hasOrphan(ctx, &Checker{key: key, dial: dial})
}

func hasOrphan(ctx context.Context, unopened *Checker) (bool, error) {
	c, err := open(ctx, unopened)
	if err != nil {
		return false, err
	}
	defer c.Close()
	fromStart := func(uint64) (move.Key, bool) { return nil, true }
	for _, shard := range c.key.Shards {
		err := c.Check(ctx, shard.Name, fromStart, func(r Result) error {
			if len(r.Orphans) > 0 {
				return errFound
			}
			if r.Undecided > 0 {
				return wire.Errorf(errno.LockWaitTimeout, "Lock wait timeout exceeded; try restarting transaction")
			}
			return nil
		})
		if errors.Is(err, errFound) {
			return true, nil
		}
		if err != nil {
			return false, err
		}
	}
	return false, nil
}

// scan is the check of one shard of the child.
type scan struct {
	*Checker
	shard   string
	record  func(Result) error
	child   *move.Table
	columns move.ColumnSet
	// parentPlacement maps a child row to the keyspace ID of its parent. It is nil if the foreign
	// key does not determine that.
	parentPlacement *move.Placement
	// locker is a second session on the shard, because the first is reading a chunk. It is nil
	// until a row is in doubt.
	locker *session
}

// row is a child row that needs a parent.
type row struct {
	Orphan
	// parentShard is the position in Key.ParentShards at which its parent belongs, or anyShard.
	parentShard int
}

const anyShard = -1

func (s *scan) placeParents() *move.Placement {
	target := s.key.ParentPlacement
	var columns []string
	for _, name := range target.Columns {
		at := slices.IndexFunc(s.key.ParentColumns, func(c string) bool { return strings.EqualFold(c, name) })
		if at < 0 {
			return nil
		}
		columns = append(columns, s.key.Columns[at])
	}
	// Without a functional vindex, all shards are asked.
	v, err := vindex.New(target.Vindex.Type, "", target.Vindex.Params, vindex.Options{})
	if err != nil || len(columns) == 0 {
		return nil
	}
	p, _ := s.child.Placement(v, columns)
	return p
}

// checkRange checks a chunk and returns its number of rows. It streams them, because a table
// without a key is a single chunk.
func (s *scan) checkRange(ctx context.Context, reader *session, r move.Range) (count int, _ error) {
	items := []string{s.columns.Select()}
	if s.parentPlacement != nil {
		items = append(items, s.parentPlacement.Select())
	}
	// After an error, the caller closes the session. Closing rows would read all that remain.
	rows, err := reader.Query(ctx, s.child.ScanSQL(r, items))
	if err != nil {
		return 0, err
	}
	var batch []row
	for rows.Next() {
		count++
		next := s.decode(rows.Values())
		if next.Value.HasNull() { // such a row needs no parent
			continue
		}
		if len(batch) == maxLockedRows { // the client still needs the connection
			return 0, cmp.Or(rows.Close(), tooManyLockedRows(s.key.Table))
		}
		if len(batch) == batchRows && !s.tablesLocked {
			if err := s.checkBatch(ctx, batch, Result{Partial: true}); err != nil {
				return 0, err
			}
			batch = nil
		}
		batch = append(batch, next)
	}
	if err := rows.Close(); err != nil {
		return 0, err
	}
	return count, s.checkBatch(ctx, batch, Result{Upto: r.Upto})
}

// decode reads a row that starts with the child's key and the columns of the foreign key.
func (s *scan) decode(values [][]byte) row {
	r := row{Orphan: s.orphanOf(values), parentShard: anyShard}
	if s.parentPlacement == nil {
		return r
	}
	if id, ok, err := s.parentPlacement.KeyspaceIDFromText(values, nil); ok && err == nil {
		r.parentShard = vschema.Locate(s.key.ParentShards, id)
	}
	return r
}

func (s *scan) orphanOf(values [][]byte) (o Orphan) {
	if s.child.HasKey() {
		o.Row = s.child.KeyOf(values)
	}
	o.Value = s.columns.FromText(values[len(o.Row):])
	return o
}
