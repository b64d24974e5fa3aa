package txresolver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/rowcheck"
	"github.com/pelorusdb/pelorus/internal/rowdata"
)

// errDiffers means that a replay may not have the effect of its original. It is rolled back, and
// its record stays.
var errDiffers = errors.New("the replay differs from the original transaction")

// mayFollowWrites reports whether this server has accepted writes since the original transaction
// lost its locks.
func (j *job) mayFollowWrites() bool {
	if j.takeover == nil {
		return !j.isRestored
	}
	select {
	case <-j.takeover.done: // the server has opened without waiting for this replay
		return true
	default:
		return false
	}
}

// checker runs the checks at the end of a record, while the replay has its rows locked.
type checker struct {
	*job
	// conn is nil until a check needs it, and settings is the statement that it has run last.
	conn     *client.Conn
	settings string
	// isMarked is the result of redo.SelectFailing, once it has been needed.
	isMarked *bool
}

func (k *checker) close() {
	if k.conn != nil {
		_ = k.conn.Close() // it has only read
	}
}

func (k *checker) run(ctx context.Context, st *redo.Statement) error {
	if k.acceptsDifference {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, replayTimeout)
	defer cancel()
	if st.Kind == redo.Unchecked || st.MayBeUnlocked {
		k.reliesOnLocks = true
		if wereExposed, err := k.rowsWereExposed(ctx); err != nil || !wereExposed {
			return err
		}
	}
	if st.Kind == redo.Unchecked {
		return &replayError{fmt.Errorf("%w, or may: its rows were unlocked, and cannot all be compared", errDiffers)}
	}
	digest, err := k.digest(ctx, st)
	if err != nil {
		return classifyReplayError(string(st.SQL), err)
	}
	if digest == st.Digest {
		return nil
	}
	verb := "store"
	if st.Kind == redo.CheckBefore {
		verb = "overwrite"
	}
	const shown = 1000
	return &replayError{rowdata.Errorf("%w: it would %s other values in the rows of %q",
		errDiffers, verb, rowdata.Statement(string(st.SQL), shown))}
}

func (k *checker) digest(ctx context.Context, st *redo.Statement) (_ uint64, err error) {
	if k.conn == nil {
		// The proxy of a user may not be able to read all tables.
		if k.conn, err = k.dialKeyspace(ctx); err != nil {
			return 0, err
		}
	}
	settings := rowcheck.Uncommitted
	if st.Kind == redo.CheckBefore {
		settings = rowcheck.Committed
	}
	if settings != k.settings {
		k.conn.Prepend(settings)
		k.settings = settings
	}
	return rowcheck.Digest(ctx, k.conn, string(st.SQL))
}

// rowsWereExposed reports whether other transactions could change the rows, on this server or on an
// earlier primary.
func (k *checker) rowsWereExposed(ctx context.Context) (bool, error) {
	if k.mayFollowWrites() {
		return true, nil
	}
	if k.isMarked == nil {
		rows, err := k.queryAsLogin(ctx, redo.SelectFailing(k.header.txnID))
		if err != nil {
			return false, err
		}
		k.isMarked = new(len(rows) > 0)
	}
	return *k.isMarked, nil
}

// markExposed makes rowsWereExposed true on later primaries. It does not start after Stop.
func (j *job) markExposed(ctx context.Context) error {
	j.r.commits.RLock()
	defer j.r.commits.RUnlock()
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	_, err := j.queryAsLogin(ctx, redo.MarkFailing(j.header.txnID))
	return err
}

// queryAsLogin runs a statement on the tables of the commit protocol.
func (j *job) queryAsLogin(ctx context.Context, sql string) ([][]string, error) {
	c, err := dial(ctx, j.r.cfg.Network, j.r.cfg.Addr, j.login, time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return query(ctx, c, sql)
}
