package txresolver

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// header is a redo record without its statements.
type header struct {
	txnID, participant, coordinator string
	term, connID, coordConnID       uint64
	age                             time.Duration
	// seen is when the age was read.
	seen time.Time
	// hold is the state of the original transaction in the hold step; see redo.SelectHolds.
	hold string
}

// ageNow returns the current age of the record.
func (h *header) ageNow() time.Duration { return h.age + time.Since(h.seen) }

// parseHeader reads a row of redo.SelectHeaders.
func parseHeader(row []string, now time.Time) (header, error) {
	const columns = 7
	if len(row) != columns {
		return header{}, fmt.Errorf("redo record has %d columns, want %d", len(row), columns)
	}
	h := header{txnID: row[0], participant: row[1], coordinator: row[2], seen: now}
	for _, f := range []struct {
		name string
		text string
		to   *uint64
	}{{"term", row[3], &h.term}, {"conn_id", row[4], &h.connID}, {"coord_conn_id", row[5], &h.coordConnID}} {
		v, err := strconv.ParseUint(f.text, 10, 64)
		if err != nil {
			return header{}, fmt.Errorf("record %q: %s: %w", h.txnID, f.name, err)
		}
		*f.to = v
	}
	micros, err := strconv.ParseInt(row[6], 10, 64)
	if err != nil {
		return header{}, fmt.Errorf("record %q: age: %w", h.txnID, err)
	}
	h.age = time.Duration(max(0, micros)) * time.Microsecond
	return h, nil
}

func dial(
	ctx context.Context, network, addr string, login credentials.Login, wait time.Duration,
) (*client.Conn, error) {
	c, err := client.DialReserved(ctx, client.Config{
		Network: network, Addr: addr, User: login.User, Password: login.Secret(), ConnectTimeout: localTimeout,
		InitSQL: []string{
			fmt.Sprintf("SET time_zone = 'SYSTEM', innodb_lock_wait_timeout = %d", int(wait.Seconds())),
			move.BypassWriteBlockSQL,
		},
	})
	if err != nil {
		return nil, fmt.Errorf("connect to the server at %s as %s: %w", addr, login.User, err)
	}
	return c, nil
}

// query returns all rows as text.
func query(ctx context.Context, c *client.Conn, sql string) ([][]string, error) {
	_, rows, err := c.QueryAll(ctx, sql)
	if err != nil {
		return nil, err
	}
	out := make([][]string, len(rows))
	for i, row := range rows {
		for _, v := range row {
			out[i] = append(out[i], v.String())
		}
	}
	return out, nil
}

// queryLocal runs a query on the polling connection.
func (r *Resolver) queryLocal(ctx context.Context, sql string) ([][]string, error) {
	if r.local == nil {
		c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, r.cfg.App, time.Second)
		if err != nil {
			return nil, err
		}
		r.local = c
	}
	rows, err := query(ctx, r.local, sql)
	if r.local.Broken() {
		r.dropLocal()
	}
	return rows, err
}

func (r *Resolver) dropLocal() {
	if r.local != nil {
		_ = r.local.Close() // the connection is discarded regardless
		r.local = nil
	}
}

// listHeaders returns the oldest redo records, except those of the excluded coordinators.
func (r *Resolver) listHeaders(ctx context.Context, exclude ...string) ([]header, error) {
	rows, err := r.queryLocal(ctx, redo.SelectHeaders(maxHeaders, exclude...))
	if err != nil {
		return nil, fmt.Errorf("list redo records: %w", err)
	}
	return parseHeaders(rows)
}

func parseHeaders(rows [][]string) ([]header, error) {
	now := time.Now()
	heads := make([]header, len(rows))
	for i, row := range rows {
		h, err := parseHeader(row, now)
		if err != nil {
			return nil, err
		}
		heads[i] = h
	}
	return heads, nil
}

// liveSessions returns the set of the records' connections that still exist.
func (r *Resolver) liveSessions(ctx context.Context, heads []header) (map[uint64]bool, error) {
	ids := make([]uint64, len(heads))
	for i, h := range heads {
		ids[i] = h.connID
	}
	rows, err := r.queryLocal(ctx, redo.SelectSessions(ids))
	if err != nil {
		return nil, fmt.Errorf("list the connections of prepared transactions: %w", err)
	}
	out := make(map[uint64]bool, len(rows))
	for _, row := range rows {
		id, err := strconv.ParseUint(row[0], 10, 64)
		if err != nil {
			return nil, fmt.Errorf("parse connection ID: %w", err)
		}
		out[id] = true
	}
	return out, nil
}

// kill kills an application's connection. It ignores one that has ended or belongs to another
// account.
func kill(ctx context.Context, c *client.Conn, connID uint64) error {
	if err := c.KillSession(ctx, connID, true); err != nil && !errno.Is(err, errno.KillDenied) {
		return fmt.Errorf("kill connection %d: %w", connID, err)
	}
	return nil
}
