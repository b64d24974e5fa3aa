package session

import (
	"cmp"
	"errors"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/route"
)

// Some statements of the client run as many steps, each of which is a statement of its own. This
// file makes them atomic.

const stepsSavepoint = "pelorus_steps"

// autocommits reports whether the next statement is a transaction by itself.
func (s *Session) autocommits() bool { return s.back.Tx.Autocommit && !s.back.Tx.Open() }

// steps is the work of such a statement.
type steps struct {
	run func() error
	// mayRepeat reports whether run can be called again after it has failed.
	mayRepeat func() bool
	// isSingle is true if there is only one step, which is atomic by itself.
	isSingle bool
	// savepoint replaces stepsSavepoint for steps that can be a part of others.
	savepoint string
}

// runAtomically runs the steps, and undoes all their work if one fails. Under autocommit it repeats
// them after a cutover or reparent.
func (s *Session) runAtomically(steps steps) error {
	b, savepoint := s.back, cmp.Or(steps.savepoint, stepsSavepoint)
	if !s.autocommits() {
		if err := b.Savepoint(savepoint); err != nil {
			return b.HandleError(err)
		}
		err := steps.run()
		if err == nil {
			return nil
		}
		err = b.HandleError(err)
		// Otherwise the client could commit the work of the earlier steps.
		if b.Tx.Open() && b.RollbackTo(savepoint) != nil {
			b.Rollback()
			return errcode.Wrap(errcode.TxnRolledBack, err, "cannot roll back only the failed statement")
		}
		return err
	}

	// Locks and temporary tables would be lost with the primary.
	keepsConns := b.Tx.Active()
	deadline := time.Now().Add(s.shared.Backend.WaitPrimary)
	for {
		if !steps.isSingle {
			b.StartTxnForSteps()
		}
		err := steps.run()
		if err == nil {
			err = b.Commit()
		}
		if err == nil {
			return nil
		}
		err = b.HandleError(err)
		b.Rollback()
		if keepsConns || !steps.mayRepeat() {
			return err
		}
		// After a cutover the new shards already serve. After any other failure, wait for a
		// primary.
		moved := errors.Is(err, route.ErrMoved)
		if !moved && !b.Route.BufferPlan(b.WaitContext(), deadline, err) {
			return err
		}
	}
}
