package undo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/api/undov1/undov1connect"
	"github.com/pelorusdb/pelorus/internal/changes/undo/rowimage"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// sessionCallTimeout limits opening and closing a session.
const sessionCallTimeout = 15 * time.Second

// session is a session of a gateway. A statement's SQL error is a *wire.MySQLError.
type session struct {
	gateway undov1connect.GatewayUndoServiceClient
	id      string
	// comment starts each write, so that "undo list" shows what it was for.
	comment string
}

// openSession uses the first gateway that answers. transaction must be a valid ID.
func openSession(ctx context.Context, cluster *insight.Cluster, transaction string) (*session, error) {
	gateways, _, err := cluster.Gateways(ctx)
	for _, g := range gateways {
		attempt, cancel := context.WithTimeout(ctx, sessionCallTimeout)
		res, openErr := g.Undo.OpenSession(attempt, connect.NewRequest(&undov1.OpenSessionRequest{}))
		cancel()
		if openErr == nil {
			// The name of the database is left out, because it could end the comment.
			comment := "/* undo of " + transaction[strings.LastIndexByte(transaction, '.')+1:] + " */ "
			return &session{gateway: g.Undo, id: res.Msg.GetSession(), comment: comment}, nil
		}
		err = fmt.Errorf("open a session on gateway %s: %w", g.Name, openErr)
	}
	return nil, cmp.Or(err, errors.New("no gateway is running"))
}

func (s *session) close(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sessionCallTimeout)
	defer cancel()
	// If this fails, the gateway ends the idle session by itself.
	_, _ = s.gateway.CloseSession(ctx, connect.NewRequest(&undov1.CloseSessionRequest{Session: &s.id}))
}

func (s *session) run(ctx context.Context, sql []byte) (*undov1.RunStatementResponse, error) {
	res, err := s.gateway.RunStatement(ctx, connect.NewRequest(&undov1.RunStatementRequest{Session: &s.id, Sql: sql}))
	if err != nil {
		return nil, err
	}
	if res.Msg.ErrorNumber != nil {
		return nil, wire.Errorf(uint16(res.Msg.GetErrorNumber()), "%s", res.Msg.GetErrorMessage())
	}
	return res.Msg, nil
}

func (s *session) execAll(ctx context.Context, statements ...string) error {
	for _, sql := range statements {
		if _, err := s.run(ctx, []byte(sql)); err != nil {
			return err
		}
	}
	return nil
}

// write runs a write, and reports whether it had warnings.
func (s *session) write(ctx context.Context, sql []byte) (warned bool, _ error) {
	res, err := s.run(ctx, slices.Concat([]byte(s.comment), sql))
	return res.GetWarnings() > 0, err
}

func (s *session) query(ctx context.Context, sql []byte) ([][]rowimage.Value, error) {
	res, err := s.run(ctx, sql)
	if err != nil {
		return nil, err
	}
	rows := make([][]rowimage.Value, len(res.GetRows()))
	for i, image := range res.GetRows() {
		if rows[i], err = rowimage.Decode(nil, image); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

// queryText is like query, with "" for NULL.
func (s *session) queryText(ctx context.Context, sql string) ([][]string, error) {
	rows, err := s.query(ctx, []byte(sql))
	texts := make([][]string, len(rows))
	for i, row := range rows {
		for _, v := range row {
			texts[i] = append(texts[i], string(v.Text))
		}
	}
	return texts, err
}
