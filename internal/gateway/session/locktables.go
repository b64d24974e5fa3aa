package session

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/backend"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/meta"
	"github.com/pelorusdb/pelorus/internal/gateway/readlock"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	sqlddl "github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// lockedTables runs LOCK TABLES for one session, and checks its later statements against the locks.
type lockedTables struct {
	compiler  lockCompiler
	meta      *meta.Client
	back      *backend.Backend
	temporary *temporaryTables
	// announcer asks the gateways to delay transactions.
	announcer readlock.Session
	mariaDB   bool

	// lockOwners has the tables that the last LOCK TABLES has named, if the gateway has also locked
	// others on their behalf. It is empty otherwise.
	lockOwners []grant.Object
	// hiddenLocks has the tables that are locked on some shards, although a single server would not
	// let the client use them.
	hiddenLocks []grant.Object
	// lockedByAlias has the tables of locksByName, which the client may use only with an alias.
	lockedByAlias []grant.Object
}

// lockCompiler is the part of a session with which lockedTables finds the tables of a statement.
type lockCompiler interface {
	env(snap *discovery.Snapshot) plan.Env
	parse(t *text) error
	checkNeeds(needs []plan.Need) error
}

// run runs LOCK TABLES and UNLOCK TABLES. Each shard locks the tables that it has.
func (lt *lockedTables) run(snap *discovery.Snapshot, st *parse.LockTablesStmt, sql []byte) error {
	if st.Unlock && !lt.back.Tx.UnlockCommits() {
		return nil // as in MySQL, UNLOCK TABLES commits only if tables were locked
	}
	// Both statements commit implicitly, which a server would do for its own shard only.
	if err := lt.back.Commit(); err != nil {
		// An application does not repeat UNLOCK TABLES before it returns a connection to its pool.
		if st.Unlock {
			_ = lt.back.UnlockTables() // it closes the connections on which it fails
		}
		return err
	}
	// A new LOCK TABLES releases the old locks, also on the shards that it does not need.
	if lt.back.Tx.UnlockCommits() {
		if err := lt.back.UnlockTables(); err != nil || st.Unlock {
			return err
		}
	}
	tokens, wait := cutLockWait(parse.Lexemes(sql[:st.End], lt.back.Mode), sql)
	locks, err := lt.tableLocksOf(snap, st, sql, tokens)
	if err != nil {
		return err
	}
	named := locks
	if st.Write {
		locks = append(foreignKeyLocks(snap, lt.compiler.env(snap), locks), locks...)
	}
	locks = append(lookupLocks(snap, locks, st.Write), locks...)
	lt.lockOwners = nil
	if len(locks) > len(named) {
		for _, l := range named {
			owner := grant.Object{Database: l.database.Name, Table: strings.Clone(l.table)}
			lt.lockOwners = append(lt.lockOwners, owner)
		}
	}
	lt.hiddenLocks = lt.hiddenLocksOf(snap, named, locks[:len(locks)-len(named)])
	byName := lt.locksByName(named)
	lt.lockedByAlias = lt.hiddenLocksOf(snap, named, byName)
	locks = append(locks, byName...)
	if err := lt.placeLocks(snap, st, locks); err != nil {
		return err
	}
	return lt.lockShards(locks, wait)
}

// sync follows a statement that may have ended LOCK TABLES on a server. conditions are
// its errors and warnings.
func (lt *lockedTables) sync(st *statement, conditions []backend.Warning) {
	if !lt.back.Tx.Locked() || st.plan == nil {
		return
	}
	if st.plan.Class == plan.DDL {
		lt.back.Tx.NoteKeysDisabled(st.digest.Errno == 0 && sqlddl.DisablesKeys(st.tree))
	}
	switch {
	case st.plan.Class == plan.Other:
		lt.back.SyncTableLocks(backend.ByStoredCode)
	case st.plan.Class != plan.DDL:
	case lt.forgetDroppedOwners(st):
		lt.back.SyncTableLocks(backend.ByLastDrop)
	default:
		lt.back.SyncTableLocks(backend.ByDrop)
		lt.hideReleasedLock(st, conditions)
	}
}

// forgetDroppedOwners removes the tables that a statement has dropped from lockOwners, and
// reports whether it has removed the last one.
func (lt *lockedTables) forgetDroppedOwners(st *statement) bool {
	x := sqlddl.Of(st.tree)
	if x == nil || x.Verb != "DROP" || len(lt.lockOwners) == 0 {
		return false
	}
	current := lt.meta.Targets.Current().Catalog
	lt.lockOwners = slices.DeleteFunc(lt.lockOwners, func(o grant.Object) bool {
		isNamed := slices.ContainsFunc(x.Tables, func(t parse.TableName) bool { return t.Name.Name == o.Table })
		isGone := current.Database(o.Database) != nil && current.Table(o.Database, o.Table) == nil
		return isNamed && isGone
	})
	return len(lt.lockOwners) == 0
}

// shardsWithRows returns the shards that may have rows of a table or view. env must have the
// catalog of db.
func shardsWithRows(db *discovery.Database, table string, env plan.Env) []*discovery.Shard {
	id := planner.KeyspaceIDOfTable(db.Name, table, env)
	if sh := db.Find(id); id != nil && sh != nil {
		return []*discovery.Shard{sh}
	}
	return db.Shards
}

// maxLockAttempts limits how often LOCK TABLES starts again. Each attempt stalls writers for a
// second.
const maxLockAttempts = 20

// lockShards locks tables on one shard after another. wait is the client's WAIT clause, or "".
//
// A transaction that has a table on a later shard can be waiting for it on an earlier one, and no
// server would see that deadlock. So only the first shard gets the session's lock_wait_timeout. If
// another makes it wait, the statement releases all and starts again with that one.
//
// In a busy database, some transaction would close that cycle in every attempt. The gateways
// therefore delay new transactions during the later attempts.
func (lt *lockedTables) lockShards(locks []tableLock, wait string) error {
	shards := locksByShard(locks)
	for attempt := 1; ; attempt++ {
		resume := func() {}
		if attempt > 1 {
			resume = lt.quietDatabases(locks, attempt)
		}
		var err error
		busy := 0
		for i := 0; i < len(shards) && err == nil; i++ {
			busy = i
			isBrief := i > 0 && wait == ""
			err = lt.back.LockTables(shards[i].shard, "LOCK TABLES "+strings.Join(shards[i].items, ", ")+wait, isBrief)
		}
		resume()
		hasGivenWay := busy > 0 && wait == "" && errno.Is(err, errno.LockWaitTimeout)
		if !hasGivenWay || attempt == maxLockAttempts {
			return err
		}
		// The transactions that have waited need time to finish.
		pause := retry.Backoff{Min: 50 * time.Millisecond, Max: 4 * time.Second}.Delay(attempt)
		if retry.Sleep(lt.back.WaitContext(), pause) != nil {
			return cmp.Or(lt.back.Interrupted(), err)
		}
		shards = slices.Concat(shards[busy:], shards[:busy])
	}
}

// quietDatabases delays new transactions in the databases of some locks, and gives the running ones
// time to end, which grows with each attempt.
func (lt *lockedTables) quietDatabases(locks []tableLock, attempt int) (resume func()) {
	var databases []string
	for _, l := range locks {
		// A user may delay only the statements that it could also block with a lock.
		granted := lt.meta.Grants().On(l.database.Name, "")
		mayLockAll := granted.Has(grant.LockTables) && granted.Has(grant.Select)
		if mayLockAll && !slices.Contains(databases, l.database.Name) {
			databases = append(databases, l.database.Name)
		}
	}
	ctx := lt.back.WaitContext()
	if len(databases) == 0 || lt.meta.TopoShares.AdmitRequest(ctx, lt.meta.User.Login().User) != nil {
		return func() {}
	}
	resume = readlock.DelayTransactions(ctx, lt.announcer, databases)
	// After an interruption, the first lock fails.
	_ = retry.Sleep(ctx, min(50*time.Millisecond<<attempt, readlock.MaxPause*3/4))
	return resume
}

// placeLocks sets the shards of each lock.
func (lt *lockedTables) placeLocks(snap *discovery.Snapshot, st *parse.LockTablesStmt, locks []tableLock) (err error) {
	env := lt.compiler.env(snap)
	if env.Temporary, err = lt.temporary.forPlanning(st, env); err != nil {
		return err
	}
	visible := env.Catalog.WithTemporary(env.Temporary)
	type shardName struct{ keyspace, shard string }
	hasLocks := map[shardName]bool{}
	for i := range locks {
		l := &locks[i]
		l.shards = l.database.Shards
		// Without the catalog, the name could be that of a view of sharded tables.
		if env.ForcedShard == "" && visible.Database(l.database.Name) != nil {
			l.shards = shardsWithRows(l.database, l.table, env)
		}
		for _, sh := range l.shards {
			hasLocks[shardName{l.database.Keyspace.Name, sh.Name}] = true
		}
	}
	// Locks on unsharded tables alone do not need the other shards, which may be down. But once one
	// of those has any lock, it accepts DDL only for the tables that it has locked too.
	for i, l := range locks {
		if visible.Database(l.database.Name).IsTemporary(l.table) {
			continue
		}
		locks[i].shards = slices.DeleteFunc(slices.Clone(l.database.Shards), func(sh *discovery.Shard) bool {
			return !hasLocks[shardName{l.database.Keyspace.Name, sh.Name}]
		})
	}
	return nil
}

// cutLockWait removes MariaDB's WAIT n or NOWAIT from the tokens of LOCK TABLES, and returns its
// text, which every shard needs.
func cutLockWait(tokens parse.Cursor, sql []byte) (rest parse.Cursor, clause string) {
	last := len(tokens) - 1
	switch {
	case tokens[last].Word == "NOWAIT":
		return tokens[:last], " NOWAIT"
	case tokens[last].Kind == parse.LexNumber:
		return tokens[:last-1], " WAIT " + string(tokens[last].Text(sql))
	}
	return tokens, ""
}

// tableLock is one item of LOCK TABLES.
type tableLock struct {
	database *discovery.Database
	table    string
	text     string // with the database, any alias and the type of the lock
	shards   []*discovery.Shard
	// alias is the name by which the client may use the table, and isWrite the type of its lock.
	alias   string
	isWrite bool
	// isChild is true if the gateway has added the lock for the child of a remote foreign key.
	isChild bool
}

// tableLocksOf returns the items of a statement.
func (lt *lockedTables) tableLocksOf(
	snap *discovery.Snapshot, st *parse.LockTablesStmt, sql []byte, tokens parse.Cursor,
) (locks []tableLock, _ error) {
	for _, t := range st.Tables {
		name := cmp.Or(t.Schema.Name, lt.back.Route.Scope.Database)
		db := snap.Databases[name]
		switch {
		case name == "" || route.SystemSchema(name):
			return nil, errcode.New(errcode.NoDatabase)
		case db == nil:
			return nil, unknownDatabase(name, t.Name.Name, lt.mariaDB)
		}
		// The words are taken one by one, because an item can begin or end inside a versioned
		// comment, as in mysqldump's READ /*!32311 LOCAL */.
		words := []string{value.Ident(db.Name) + "." + string(t.Name.Text(sql))}
		for len(tokens) > 0 && tokens[0].Start < t.End {
			tokens = tokens[1:]
		}
		alias, isWrite := t.Name.Name, false
		for ; len(tokens) > 0 && tokens[0].Word != ","; tokens = tokens[1:] {
			words = append(words, string(tokens[0].Text(sql)))
			isWrite = isWrite || tokens[0].Word == "WRITE"
			precedesType := slices.Contains([]string{"READ", "WRITE", "LOW_PRIORITY"}, tokens.At(1).Word)
			if precedesType && tokens[0].Word != "LOW_PRIORITY" {
				alias = tokens[0].Name
			}
		}
		table := t.Name.Name
		if known := snap.VSchema.Database(name); known != nil {
			table = semantics.DeclaredName(snap.Catalog, known, table)
		}
		locks = append(locks, tableLock{
			database: db, table: table, text: strings.Join(words, " "), alias: alias, isWrite: isWrite,
		})
	}
	return locks, nil
}

// locksByName returns a lock for each table of a spread database that the client has locked for
// writing only under an alias. The gateway uses the table's own name when it takes a write apart.
func (lt *lockedTables) locksByName(named []tableLock) (added []tableLock) {
	for _, l := range named {
		hasName := func(other tableLock) bool {
			return other.database == l.database && strings.EqualFold(other.alias, l.table)
		}
		isLocked := slices.ContainsFunc(named, hasName) || slices.ContainsFunc(added, hasName)
		mayBeTakenApart := len(l.database.Shards) > 1 && lt.temporary.names.index(l.database.Name, l.table) < 0
		if l.isWrite && mayBeTakenApart && !isLocked {
			table := strings.Clone(l.table) // the session keeps it beyond the statement's buffer
			text := value.Ident(l.database.Name) + "." + value.Ident(table) + " WRITE"
			added = append(added, tableLock{database: l.database, table: table, text: text, alias: table})
		}
	}
	return added
}

// lookupLocks returns the locks for the lookup tables of the locked tables, because a connection
// can use only the tables that it has locked. A write to a table also writes to its lookup tables.
func lookupLocks(snap *discovery.Snapshot, locks []tableLock, write bool) (added []tableLock) {
	mode := " READ"
	if write {
		mode = " WRITE"
	}
	locked := map[[2]string]bool{}
	for _, l := range locks {
		locked[[2]string{l.database.Name, l.table}] = true
	}
	for _, l := range locks {
		db := snap.VSchema.Database(l.database.Name)
		for _, cv := range cmp.Or(db.Table(l.table), &vschema.Table{}).ColumnVindexes {
			if lookup, ok := cv.Vindex.(vindex.Lookup); !ok || lookup.Table().Autocommit {
				continue // another connection writes it
			}
			// A lookup table in another keyspace has its own connections, which need no lock.
			t := cv.Lookup
			if t == nil || t.Database.Keyspace != db.Keyspace || locked[[2]string{t.Database.Name, t.Name}] {
				continue
			}
			locked[[2]string{t.Database.Name, t.Name}] = true
			text := value.Ident(t.Database.Name) + "." + value.Ident(t.Name) + mode
			added = append(added, tableLock{database: snap.Databases[t.Database.Name], table: t.Name, text: text})
		}
	}
	return added
}

// foreignKeyLocks is like lookupLocks for the tables that writes to the locked ones can use through
// remote foreign keys. A server adds the same locks for its own keys.
func foreignKeyLocks(snap *discovery.Snapshot, env plan.Env, locks []tableLock) (added []tableLock) {
	var named []*vschema.Table
	for _, l := range locks {
		if t := snap.VSchema.Database(l.database.Name).Table(l.table); t != nil {
			named = append(named, t)
		}
	}
	// written grows while the loop runs, because a cascade goes on to further tables.
	written := slices.Clone(named)
	var read, children []*vschema.Table
	for i := 0; i < len(written); i++ {
		for _, key := range env.ForeignKeys(written[i]) {
			read = append(read, key.Parent)
		}
		for _, key := range env.Children(written[i]) {
			children = append(children, key.Child)
			if !key.ChangesChildren() {
				read = append(read, key.Child)
			} else if !slices.Contains(written, key.Child) {
				written = append(written, key.Child)
			}
		}
	}
	for _, t := range slices.Concat(written, read) {
		// A key can name a table that does not exist, for which LOCK TABLES would fail.
		catalog := env.Catalog.Database(t.Database.Name)
		isMissing := snap.Databases[t.Database.Name] == nil || catalog != nil && catalog.Table(t.Name) == nil
		if isMissing || slices.Contains(named, t) {
			continue
		}
		named = append(named, t)
		mode := " READ"
		if slices.Contains(written, t) {
			mode = " WRITE"
		}
		text := value.Ident(t.Database.Name) + "." + value.Ident(t.Name) + mode
		added = append(added, tableLock{
			database: snap.Databases[t.Database.Name], table: t.Name, text: text, isChild: slices.Contains(children, t),
		})
	}
	return added
}

// shardLocks has the items of LOCK TABLES for one shard.
type shardLocks struct {
	shard *discovery.Shard
	items []string
}

// locksByShard divides locks among shards. All sessions get them in the same order, so that two of
// them rarely have to start again.
func locksByShard(locks []tableLock) (list []*shardLocks) {
	byName := map[[2]string]*shardLocks{}
	for _, l := range locks {
		for _, sh := range l.shards {
			name := [2]string{sh.Keyspace.Name, sh.Name}
			if byName[name] == nil {
				byName[name] = &shardLocks{shard: sh}
				list = append(list, byName[name])
			}
			byName[name].items = append(byName[name].items, l.text)
		}
	}
	slices.SortFunc(list, func(a, b *shardLocks) int {
		return cmp.Or(strings.Compare(a.shard.Keyspace.Name, b.shard.Keyspace.Name),
			bytes.Compare(a.shard.Range.Start, b.shard.Range.Start))
	})
	return list
}
