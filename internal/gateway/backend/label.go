package backend

import (
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/stamp"
	"github.com/pelorusdb/pelorus/internal/changes/undo/label"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// This file adds to a shard's binlog what only the gateway knows: the user, for an undo, and the
// order and purpose of the writes, for a merged binlog. See docs/design/merged-binlog.md.

// Labels reports whether the writes of a plan, which may be nil, get a label for the binlog.
func (b *Backend) Labels(p *plan.Plan) bool { return p != nil && p.Class == plan.Write }

// isMerged reports whether the keyspace of sh has a merged binlog.
func isMerged(sh *discovery.Shard) bool { return sh.Keyspace.Binlog != nil }

// Author returns what labels the session's writes.
func (b *Backend) Author() label.Author {
	return label.Author{User: b.User, Mode: b.Mode, Key: b.cfg.MarkerKey()}
}

// AppendLabeled appends a write for sh with its label. original is the client's text, or nil.
func (b *Backend) AppendLabeled(dst []byte, sh *discovery.Shard, sql, original []byte, role stamp.Role) []byte {
	if !isMerged(sh) {
		return b.Author().Append(dst, sql, nil, original)
	}
	// After USE KEYSPACE:SHARD, a client writes the copies of a reference table by itself.
	if b.Route.Scope.Shard == "" {
		role |= stamp.Routed
	}
	// The source is in another database, so this database needs an original of its own.
	if role.Has(stamp.Copy) && sh.Is(sh.Database.Shards[0]) {
		role = role&^stamp.Copy | stamp.Original
	}
	// Shards that commit in turn are separate transactions in the log, whatever their rows need.
	if b.Tx.Mode == txn.Multi || b.Tx.locked {
		role |= stamp.Unordered
	}
	var mark [stamp.MaxMarkBytes]byte
	l := stamp.Label{Stamp: b.cfg.Clock.Now(), Role: role, Place: stamp.PlaceOf(sh.Name, sh.Database.DBName)}
	return b.Author().Append(dst, sql, l.AppendMark(mark[:0]), original)
}

// Labeled returns a write of plan p as the server of sh gets it.
func (r *Statement) Labeled(p *plan.Plan, sh *discovery.Shard, q exec.Query) []byte {
	return r.labeledAs(p, sh, q, nil)
}

// labeledAs is Labeled with a text that stands in for r.Original if that is nil.
func (r *Statement) labeledAs(p *plan.Plan, sh *discovery.Shard, q exec.Query, original []byte) []byte {
	if r.Original != nil {
		original = r.Original
	}
	if !q.Write || q.Lookup != nil || !r.b.Labels(p) {
		return q.SQL
	}
	const usualLabelBytes = 160
	return r.b.AppendLabeled(make([]byte, 0, len(q.SQL)+usualLabelBytes), sh, q.SQL, original, q.Role)
}

// ForReplay returns the text of a write on sh for the redo log. A merged binlog needs the label
// from a replay too.
func ForReplay(sh *discovery.Shard, sql, labeled []byte) []byte {
	if labeled != nil && isMerged(sh) {
		return labeled
	}
	return sql
}

// logsOwnText reports whether the binlog has the text of a statement with all its rows. If stored
// code writes first, a server logs that code's statement instead.
func (b *Backend) logsOwnText(p *plan.Plan) bool {
	if !b.Labels(p) {
		return false
	}
	// Triggers are the only other writers of a statement on one table. A plan for a selected shard
	// or for LOAD DATA does not say what it writes.
	return p.Uses&props.CallsStored == 0 && len(p.Volatility.Written) == 1
}

// mayLogRows reports whether a query of pl, which may be nil, needs beginWrite.
func mayLogRows(pl *plan.Plan, isWrite bool) bool { return isWrite || pl != nil && callsWriter(pl) }

// beginWrite must precede each write of pl on p, which is to sh. It returns the statements to send
// first, whose errors do not matter. isPrepared is true for COM_STMT_EXECUTE, whose text has no
// stamp. Concurrent queries must hold b.txMu.
//
// Rows without a stamp get the next one in their binlog. That is right unless the transaction has
// written to another shard in between, so only then does a savepoint supply theirs.
func (b *Backend) beginWrite(p *ShardSession, sh *discovery.Shard, pl *plan.Plan, isPrepared bool) (first []string) {
	if !isMerged(sh) {
		return nil
	}
	if b.Tx.lastWriter != p {
		first = b.endRun(p)
	}
	b.Tx.lastWriter = p
	p.lastWrite = b.cfg.Clock.Now()
	if isPrepared || !b.logsOwnText(pl) {
		p.unstamped = p.lastWrite
	}
	return first
}

// endRun returns the statements that give a stamp to the rows on p that lack one.
func (b *Backend) endRun(p *ShardSession) []string {
	savepoint := stamp.Savepoint{Kind: stamp.Run, Stamp: p.unstamped}
	p.unstamped = 0
	if savepoint.Stamp == 0 || !p.wrote {
		return nil
	}
	name := savepoint.Name(b.cfg.MarkerKey())
	// A server searches all savepoints of a transaction whenever it sets one.
	statements := []string{"SAVEPOINT " + name, "RELEASE SAVEPOINT " + name}
	for _, sql := range statements {
		p.appendRedo(redo.Statement{SQL: []byte(sql)})
	}
	return statements
}

// prepend makes statements share a round trip with the next one on p. They can fail, as SAVEPOINT
// does after a write to an Aria table, and the client's transaction must not suffer from that.
func (p *ShardSession) prepend(statements ...string) {
	for _, sql := range statements {
		p.Conn.PrependOptional(sql)
	}
}

// beforeSavepoint must precede a savepoint on p. A rollback to it would remove a later stamp from
// the binlog, but not the rows that need it.
func (b *Backend) beforeSavepoint(p *ShardSession) { p.prepend(b.endRun(p)...) }

// stampBranches precedes the atomic commit of the writers.
func (b *Backend) stampBranches(writers []*ShardSession) {
	for _, p := range writers {
		// Rows that no stamp follows are merged last.
		if p != b.Tx.lastWriter {
			p.prepend(b.endRun(p)...)
		}
	}
}

// stampCommit precedes the COMMIT on p, after all checks of other shards.
func (b *Backend) stampCommit(p *ShardSession) {
	if p.lastWrite != 0 {
		p.prepend(stamp.Savepoint{Kind: stamp.Commit, Stamp: b.cfg.Clock.Now()}.SQL(b.cfg.MarkerKey()))
	}
}

// sortByLastWrite orders writers that commit in turn. A replica can then usually apply them, as
// when a client deletes children and then their parent. Without a merged binlog, it does nothing.
func sortByLastWrite(writers []*ShardSession) {
	slices.SortStableFunc(writers, func(a, b *ShardSession) int { return cmp.Compare(a.lastWrite, b.lastWrite) })
}
