package backend

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/spill"
	"github.com/pelorusdb/pelorus/internal/gateway/txn"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// redoLog has the statements that a replay of one shard's transaction would run.
type redoLog struct {
	spill.Buffer // see redo.AppendStatement
	// database is that of the first write.
	database string
	// dropped is true once the statements are no longer kept.
	dropped bool
	// hasImages is true if it has row images, and reserve is then redo.Manifest.Reserve.
	hasImages bool
	reserve   []redo.Statement
	checks    pendingChecks
	// savepoints has the ends of the log at the client's savepoints, by their names in lower case.
	// settings has the changes of the session's settings, which no rollback undoes.
	savepoints map[string]logPosition
	settings   []string
}

// logPosition is an earlier end of a redoLog. The zero value is its beginning.
type logPosition struct {
	statements, checks int64
	settings           int
}

func (l *redoLog) position() logPosition {
	return logPosition{l.Size(), l.checks.conditions.Size(), len(l.settings)}
}

// cutRedo removes the writes that a rollback to a savepoint has undone. The server has released the
// keys that they inserted, so a replay could not even repeat them.
func (p *ShardSession) cutRedo(to logPosition) {
	if p.redo.dropped {
		return
	}
	p.redo.Truncate(to.statements)
	p.redo.checks.conditions.Truncate(to.checks)
	for _, sql := range p.redo.settings[min(to.settings, len(p.redo.settings)):] {
		p.appendRedo(redo.Statement{SQL: []byte(sql)})
	}
}

// clear deletes the log with its file.
func (l *redoLog) clear() {
	l.Reset()
	l.checks.conditions.Reset()
	*l = redoLog{}
}

func (l *redoLog) drop() {
	l.clear()
	l.dropped = true
}

// appendRedo records a statement for replay. For the first statement it also records the
// connection's settings.
func (p *ShardSession) appendRedo(st redo.Statement) {
	if p.redo.dropped {
		return
	}
	// Later changes of the settings are statements in the log; see changeSettings.
	if p.redo.Size() == 0 {
		p.redoSettings = p.Conn.Settings()
	}
	if p.redo.database == "" {
		p.redo.database = st.Database
	}
	p.redo.Tail = redo.AppendStatement(p.redo.Tail, &st)
}

// tooLargeToSave is the reason why a shard whose log was dropped is unsafe for replay.
const tooLargeToSave = "more statements than a gateway keeps for a single shard"

// redoMemory returns the bytes of all redo logs that are not in files.
func (t *Txn) redoMemory() (size int) {
	for _, p := range t.shardSessions {
		size += len(p.redo.Tail) + len(p.redo.checks.conditions.Tail)
	}
	return size
}

// limitRedoMemory keeps the transaction's logs within Config.MaxRedoBytes of memory. p has just
// added to its log.
func (b *Backend) limitRedoMemory(p *ShardSession) {
	t := &b.Tx
	if t.redoMemory() <= b.cfg.MaxRedoBytes {
		return
	}
	// A large load into one shard should not also fill the gateway's disk. If another shard joins
	// after all, this one becomes the coordinator, which needs no log.
	hasOtherWriter := slices.ContainsFunc(t.shardSessions, func(other *ShardSession) bool {
		return other != p && other.wrote
	})
	if !hasOtherWriter {
		p.redo.drop()
		p.markReplayUnsafe(tooLargeToSave)
		return
	}
	// The write has succeeded, so it stays in memory if need be. AdmitReplay refuses the next one.
	_ = b.spillRedo()
}

// spillRedo moves the logs to files if they exceed Config.MaxRedoBytes of memory.
func (b *Backend) spillRedo() error {
	t := &b.Tx
	inMemory := t.redoMemory()
	t.redoIsFull = false
	if inMemory <= b.cfg.MaxRedoBytes {
		return nil
	}
	for _, p := range t.shardSessions {
		if err := cmp.Or(p.redo.Spill(&b.Disk), p.redo.checks.conditions.Spill(&b.Disk)); err != nil {
			t.redoIsFull = true
			return errcode.Wrap(errcode.RedoTooLarge, err, inMemory, b.cfg.MaxRedoBytes)
		}
	}
	return nil
}

// setRedo gives a participant the statements of p.
func (b *Backend) setRedo(to *txn.Participant, p *ShardSession) (err error) {
	if p.redoSettings != nil {
		to.Settings = p.redoSettings.SQL
	}
	log := &p.redo
	to.Database = log.database
	if to.Database == "" {
		to.Database = p.shard.Database.DBName
	}
	// A single row is cheaper, but the statement that saves it must fit in max_allowed_packet.
	if log.Size() > redo.PartBytes || log.Spilled() || log.hasImages {
		to.Stream = log.Reader()
		to.Reserve = log.reserve
		return nil
	}
	to.Redo, err = redo.ReadStatements(bytes.NewReader(log.Tail))
	return err
}
