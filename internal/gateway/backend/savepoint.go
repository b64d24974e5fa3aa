package backend

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// maxSavepoints limits the savepoints per transaction, because all of them are sent to each shard
// that joins later.
const maxSavepoints = 1000

// savepointName returns the quoted name that the shards get. A server ignores accents in names.
// The result has only ASCII, so that the redo log and the server agree on which names are equal.
func savepointName(name string) string {
	isAccent := func(r rune) bool { return unicode.Is(unicode.Mn, r) }
	letters := slices.DeleteFunc([]rune(norm.NFD.String(name)), isAccent)
	if !slices.ContainsFunc(letters, func(r rune) bool { return r > unicode.MaxASCII }) {
		return value.Ident(string(letters))
	}
	if utf8.ValidString(name) {
		name = strings.ToLower(string(letters))
	}
	return fmt.Sprintf("`%x`", sha256.Sum224([]byte(name)))
}

// Savepoint runs SAVEPOINT on every shard of the transaction.
func (b *Backend) Savepoint(name string) error {
	if !b.Tx.Open() && b.Tx.Autocommit {
		return nil // as in MySQL, a savepoint outside a transaction is a no-op
	}
	if len(b.Tx.savepoints) >= maxSavepoints {
		return errcode.New(errcode.StatementLimit, "savepoints", maxSavepoints)
	}
	q := savepointName(name)
	// A shard that joins later gets the savepoint from beginStatements.
	for _, p := range b.Tx.shardSessions {
		if p.mayBeInTxn() {
			b.beforeSavepoint(p)
			if _, err := p.Conn.Exec(b.ctx, "SAVEPOINT "+q); err != nil {
				return err
			}
			if p.redo.savepoints == nil {
				p.redo.savepoints = map[string]logPosition{}
			}
			p.redo.savepoints[strings.ToLower(q)] = p.redo.position()
		}
	}
	// As on a server, a savepoint replaces an older one of the same name, in any case.
	b.Tx.savepoints = slices.DeleteFunc(b.Tx.savepoints, func(o string) bool { return strings.EqualFold(o, q) })
	b.Tx.savepoints = append(b.Tx.savepoints, q)
	return nil
}

// RollbackTo runs ROLLBACK TO on every shard of the transaction.
func (b *Backend) RollbackTo(name string) error {
	i, err := b.onSavepoint("ROLLBACK TO ", name)
	if err == nil {
		b.Tx.savepoints = b.Tx.savepoints[:i+1] // it stays, and the later ones go
		for _, p := range b.Tx.shardSessions {
			// A shard that has joined after the savepoint returns to the beginning.
			p.cutRedo(p.redo.savepoints[strings.ToLower(b.Tx.savepoints[i])])
		}
	}
	return err
}

// ReleaseSavepoint runs RELEASE SAVEPOINT on every shard of the transaction.
func (b *Backend) ReleaseSavepoint(name string) error {
	i, err := b.onSavepoint("RELEASE SAVEPOINT ", name)
	if err == nil {
		for _, p := range b.Tx.shardSessions {
			delete(p.redo.savepoints, strings.ToLower(b.Tx.savepoints[i]))
		}
		b.Tx.savepoints = b.Tx.savepoints[:i] // the later ones go with it
	}
	return err
}

// onSavepoint runs a savepoint statement on every shard of the transaction and returns the
// savepoint's index.
func (b *Backend) onSavepoint(verb, name string) (int, error) {
	q := savepointName(name)
	i := slices.IndexFunc(b.Tx.savepoints, func(o string) bool { return strings.EqualFold(o, q) })
	// The gateway's list decides, because the transaction may have no shard yet.
	if i < 0 {
		return 0, errcode.New(errcode.NoSuchSavepoint, name)
	}
	hasTakenEffect := false
	for _, p := range b.Tx.shardSessions {
		if !p.mayBeInTxn() {
			continue
		}
		// Stored code can replace or release the savepoint on its own shard.
		switch _, err := p.Conn.Exec(b.ctx, verb+q); {
		case err != nil && hasTakenEffect:
			return 0, b.Abort(errcode.Wrap(errcode.TxnRolledBack, err, verb+q+" has failed on shard "+p.name()))
		case err != nil:
			return 0, err
		}
		hasTakenEffect = true
	}
	return i, nil
}
