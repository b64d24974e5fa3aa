package applier

import (
	"context"
	"errors"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
)

// Session returns a move.Session for a connection. It is valid until ctx is done.
func Session(ctx context.Context, conn *client.Conn) move.Session { return session{ctx, conn} }

type session struct {
	ctx  context.Context
	conn *client.Conn
}

// Exec implements move.Session.
func (s session) Exec(sql string) (uint64, error) {
	ok, err := s.conn.Exec(s.ctx, sql)
	return ok.Affected, err
}

// Query implements move.Session.
func (s session) Query(sql string, row func([][]byte) error) error {
	rows, err := s.conn.Query(s.ctx, sql)
	if err != nil {
		return err
	}
	for err == nil && rows.Next() {
		err = row(rows.Values())
	}
	return errors.Join(err, rows.Close())
}
