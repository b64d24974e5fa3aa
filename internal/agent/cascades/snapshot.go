package cascades

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/dump"
	"github.com/pelorusdb/pelorus/internal/mysql/binlog/event"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Rolling back to a savepoint releases the metadata locks taken since, and keeps the snapshot.
const (
	setSavepoint = "SAVEPOINT unlocked"
	releaseLocks = "ROLLBACK TO SAVEPOINT unlocked"
)

// snapshotSQL returns the statements that prepare a connection for snapshots.
func snapshotSQL() []string {
	return []string{
		rowimage.SessionSQL,
		"SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ, READ ONLY",
		// MariaDB would log the savepoint. A server's own sql_select_limit would hide children.
		"SET sql_log_bin = 0, lock_wait_timeout = 5, sql_select_limit = 18446744073709551615",
		useSidecar,
	}
}

// snapshot is an open transaction that sees a prefix of the binlog.
type snapshot struct {
	conn *client.Conn
	// The snapshot contains no transaction after end. On MariaDB it contains all others.
	end event.Coordinates
	// visible has transactions that a snapshot on MySQL certainly contains.
	visible gtid.Position
	// hasSavepoint is true after the first query, and hasLocks until the next call of unlock.
	hasSavepoint, hasLocks bool
}

// beginSnapshot takes a snapshot on a connection that has run snapshotSQL.
func beginSnapshot(ctx context.Context, conn *client.Conn) (s *snapshot, err error) {
	s = &snapshot{conn: conn}
	if conn.IsMariaDB() {
		s.end, err = tailer.NewSnapshots(conn).Begin(ctx)
		return s, err
	}
	// MySQL does not tell the position of a snapshot. It lies between these two.
	if s.visible, err = tailer.Position(ctx, conn); err != nil {
		return nil, err
	}
	conn.Prepend("START TRANSACTION WITH CONSISTENT SNAPSHOT")
	s.end, err = dump.End(ctx, conn)
	return s, err
}

// contains reports whether the snapshot is known to contain a transaction.
func (s *snapshot) contains(txn *tailer.Txn[[]change]) bool {
	if s.conn.IsMariaDB() {
		return !s.end.Before(txn.End())
	}
	return txn.ID.In(s.visible)
}

// unlock releases the metadata lock of the last query, which would block DDL.
func (s *snapshot) unlock(ctx context.Context) error {
	if s == nil || !s.hasLocks {
		return nil
	}
	s.hasLocks = false
	_, err := s.conn.Exec(ctx, releaseLocks)
	return err
}

// children visits the rows that refer to one of the parents. An image is valid during its visit.
func (s *snapshot) children(ctx context.Context, l *link, parents []tuple, visit func([]byte) error) error {
	// The session never waits for one table while it holds another, so it is in no deadlock.
	if s.hasLocks {
		s.conn.Prepend(releaseLocks)
	} else if !s.hasSavepoint {
		s.conn.Prepend(setSavepoint)
	}
	s.hasSavepoint = true
	s.hasLocks = true
	rows, err := s.conn.QueryBytes(ctx, childrenSQL(l, parents))
	if err != nil {
		return fmt.Errorf("read table %s: %w", l.child, err)
	}
	var image []byte
	for rows.Next() {
		image = image[:0]
		for i, text := range rows.Values() {
			image = rowimage.Append(image, rowimage.FromText(l.to.columns[i], text))
		}
		if err := visit(image); err != nil {
			_ = s.conn.Kill() // the remaining rows can be many
			return errors.Join(err, ctx.Err())
		}
	}
	if err := rows.Close(); err != nil {
		return fmt.Errorf("read table %s: %w", l.child, err)
	}
	return nil
}

func childrenSQL(l *link, parents []tuple) []byte {
	columns := l.to.columns
	var sql []byte
	separator := "SELECT "
	for _, c := range columns {
		sql = append(append(sql, separator...), rowimage.Selected(c)...)
		separator = ", "
	}
	sql = append(sql, " FROM "+l.to.String()+move.NoView+" WHERE "...)
	if len(l.referring) == 1 {
		c := columns[l.referring[0]]
		separator = value.Ident(c.GetName()) + " IN ("
		for _, parent := range parents {
			sql = rowimage.AppendLiteral(append(sql, separator...), c, parent[0])
			separator = ", "
		}
		return append(sql, ')')
	}
	// A list of row constructors would not always be compared in the columns' collations.
	separator = ""
	for _, parent := range parents {
		for i, at := range l.referring {
			sql = append(sql, separator+value.Ident(columns[at].GetName())+" = "...)
			sql = rowimage.AppendLiteral(sql, columns[at], parent[i])
			separator = " AND "
		}
		separator = " OR "
	}
	return sql
}

// weights returns bytes for each value of a column, which are equal exactly if the server takes the
// values to be equal. Only text needs a query.
func (s *snapshot) weights(ctx context.Context, c *move.Column, values [][]byte) ([][]byte, error) {
	if c.Kind != value.KindString || len(values) == 0 {
		return values, nil
	}
	weight := func(text string) string { return "WEIGHT_STRING(" + text + " COLLATE " + c.Collation + ")" }
	sql := []byte("SELECT " + weight("CONVERT(' ' USING "+c.Charset+")"))
	for _, v := range values {
		text := "_" + c.Charset + " " + string(value.AppendBytes(nil, v))
		if c.PadSpace() {
			text = "RTRIM(" + text + ")"
		}
		sql = append(sql, ", "+weight(text)...)
	}
	_, rows, err := s.conn.QueryAll(ctx, string(sql))
	if err != nil {
		return nil, fmt.Errorf("read the weights of collation %s: %w", c.Collation, err)
	}
	space := rows[0][0]
	weights := client.Raw(rows[0][1:])
	for i := range weights {
		// Other characters, such as the no-break space, can have the weight of a space.
		for c.PadSpace() && len(space) > 0 && bytes.HasSuffix(weights[i], space) {
			weights[i] = weights[i][:len(weights[i])-len(space)]
		}
	}
	return weights, nil
}
