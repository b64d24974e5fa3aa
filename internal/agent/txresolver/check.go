package txresolver

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/rowcheck"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
)

// errDiffers means that a replay may not have the effect of its original. It is rolled back, and
// its record stays.
var errDiffers = errors.New("the replay differs from the original transaction")

// checker runs the checks at the end of a record, while the replay has its rows locked. It always
// runs all of them: after a crash, nothing shows whether a KILL had released the locks just before.
type checker struct {
	*job
	// replay is the connection of the replay.
	replay *client.Conn
	// conn is nil until a check needs it, and settings is the statement that it has run last.
	conn     *client.Conn
	settings string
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
	if st.Kind == redo.Unchecked {
		return &replayError{fmt.Errorf("%w, or may: the gateway could not read all of its rows", errDiffers)}
	}
	if st.Kind == redo.CheckOnDelete || st.Kind == redo.CheckOnUpdate {
		return k.checkCascades(ctx, st)
	}
	digest, err := k.digest(ctx, st)
	if err != nil {
		return classifyReplayError(string(st.SQL), err)
	}
	if digest == st.Digest {
		return nil
	}
	verb := "store"
	if st.Kind == redo.CheckBefore || st.Kind == redo.CheckOverwritten {
		verb = "overwrite"
	}
	const shown = 1000
	_, rows, _ := strings.Cut(string(st.SQL), " FROM ") // the reader needs the table, not the columns
	return &replayError{rowdata.Errorf("%w: it would %s other values in the rows of %q",
		errDiffers, verb, rowdata.Statement("SELECT * FROM "+rows, shown))}
}

// checkCascades refuses a replay that may have changed children of which the gateway did not know.
func (k *checker) checkCascades(ctx context.Context, st *redo.Statement) error {
	c, err := dial(ctx, k.r.cfg.Network, k.r.cfg.Addr, k.r.cfg.Admin, time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	rule := "on_update"
	if st.Kind == redo.CheckOnDelete {
		rule = "on_delete"
	}
	children, err := query(ctx, c, fmt.Sprintf("SELECT child_database FROM %s WHERE %s "+
		"AND parent_table = %s AND child_database <> parent_database LIMIT 1",
		flavor.KeysInto(st.Database, c.IsMariaDB()), rule, value.String(string(st.SQL))))
	if err != nil || len(children) == 0 {
		return err
	}
	return &replayError{fmt.Errorf("%w, or may: the changes of %s.%s cascade into database %s, which no check covers",
		errDiffers, st.Database, st.SQL, children[0][0])}
}

func (k *checker) digest(ctx context.Context, st *redo.Statement) (uint64, error) {
	read := func(view rowcheck.View, row func([][]byte)) error {
		c, err := k.connFor(ctx, view)
		if err != nil {
			return err
		}
		err = rowcheck.Scan(ctx, c, string(st.SQL), row)
		// The proxy of a user may not be able to read all tables.
		if view == rowcheck.OwnView && errno.Is(err, errno.TableAccessDenied, errno.ColumnAccessDenied) {
			return rowcheck.ErrNoOwnView
		}
		return err
	}
	return rowcheck.Digest(st.Kind, read)
}

func (k *checker) connFor(ctx context.Context, view rowcheck.View) (_ *client.Conn, err error) {
	if view == rowcheck.OwnView {
		// No write follows a check. In the client's character set, a name could end its quotes.
		return k.replay, k.replay.ExecAll(ctx, "SET NAMES utf8mb4",
			"SET "+exact.StoreSettings+", sql_select_limit = DEFAULT, sql_big_selects = 1")
	}
	if k.conn == nil {
		if k.conn, err = k.dialKeyspace(ctx); err != nil {
			return nil, err
		}
	}
	settings := rowcheck.Uncommitted
	if view == rowcheck.CommittedView {
		settings = rowcheck.Committed
	}
	if settings != k.settings {
		k.conn.Prepend(settings)
		k.settings = settings
	}
	return k.conn, nil
}

// markFailing runs redo.MarkFailing. It does not start after Stop.
func (j *job) markFailing(ctx context.Context) error {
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
