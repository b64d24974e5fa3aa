package keycheck

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// Under LOCK TABLES, only the client's own connections can read the tables. The child and the
// parent then share one connection on each server. The check takes no row locks, because no other
// session can write either table, and BEGIN would release the table locks.

// maxLockedRows limits the rows of a chunk under LOCK TABLES. The check keeps them in memory, since
// the connection cannot look up parents while it is streaming children.
const maxLockedRows = 100_000

func tooManyLockedRows(table string) error {
	return errcode.New(errcode.Unsupported, fmt.Sprintf(
		"checking a foreign key under LOCK TABLES for more than %d rows of table %s, which has no key to scan by,",
		maxLockedRows, table), "run UNLOCK TABLES first")
}

// lockedSessionSQL takes the place of sessionSQL. changedVariables lists what it and
// move.SessionSQL change.
const lockedSessionSQL = "SET sql_select_limit = 18446744073709551615, sql_big_selects = 1"

var changedVariables = []string{
	"character_set_client", "collation_connection", "character_set_results", "time_zone", "sql_mode",
	"sql_quote_show_create", "group_concat_max_len", "sql_select_limit", "sql_big_selects",
}

// Borrow is like Dial, but returns the connection that holds the table locks on the shard. Several
// calls can return the same one. release must close it unless it is reusable.
type Borrow func(ctx context.Context, database, shard string) (_ *client.Conn, release func(reusable bool), _ error)

// HasOrphanWhileLocked is HasOrphan for a client that has locked both tables on all their shards.
// It restores the settings of the connections, and leaves no transaction open.
func HasOrphanWhileLocked(ctx context.Context, key Key, borrow Borrow) (bool, error) {
	giveBack := map[*client.Conn]func() error{}
	dial := func(ctx context.Context, database, shard string) (*client.Conn, func(), error) {
		conn, release, err := borrow(ctx, database, shard)
		if err != nil {
			return nil, nil, err
		}
		if giveBack[conn] != nil {
			return conn, func() { release(true) }, nil
		}
		restore, err := restoringSQL(ctx, conn)
		if err != nil {
			release(false)
			return nil, nil, err
		}
		giveBack[conn] = func() error {
			// With autocommit off, the reads have begun a transaction. COMMIT keeps table locks.
			err := conn.ExecAll(ctx, restore, "COMMIT AND NO CHAIN NO RELEASE")
			release(err == nil)
			return err
		}
		return conn, func() {}, nil
	}
	found, err := hasOrphan(ctx, &Checker{key: key, dial: dial, tablesLocked: true})
	for _, end := range giveBack {
		if failure := end(); failure != nil {
			err = errors.Join(err, failure)
		}
	}
	return found, err
}

// restoringSQL returns a statement that gives changedVariables their present values.
func restoringSQL(ctx context.Context, conn *client.Conn) (string, error) {
	// The LIMIT overrides sql_select_limit.
	_, rows, err := conn.QueryAll(ctx, "SELECT @@"+strings.Join(changedVariables, ", @@")+" LIMIT 1")
	if err != nil {
		return "", err
	}
	var items []string
	for i, raw := range client.Raw(rows[0]) {
		literal := string(raw)
		if len(raw) == 0 && changedVariables[i] == "character_set_results" {
			literal = "NULL"
		} else if _, err := strconv.ParseUint(literal, 10, 64); err != nil {
			literal = value.String(literal)
		}
		items = append(items, changedVariables[i]+" = "+literal)
	}
	return "SET " + strings.Join(items, ", "), nil
}

// firstOrphan takes the place of confirm under LOCK TABLES, and returns at most one row. It asks
// for one value at a time, because a statement can then name a table only once.
func (s *scan) firstOrphan(ctx context.Context, suspects []row) ([]Orphan, error) {
	hasParent := map[string]bool{}
	for _, r := range suspects {
		text := r.Value.String()
		for shard := 0; shard < len(s.parents) && s.parent != nil && !hasParent[text]; shard++ {
			conn, err := s.parentSession(ctx, shard)
			if err != nil {
				return nil, err
			}
			_, rows, err := conn.QueryAll(ctx,
				"SELECT 1 FROM "+conn.qualify(s.parent)+move.NoView+" WHERE "+s.parentColumns.In(r.Value)+" LIMIT 1")
			if err != nil {
				return nil, err
			}
			hasParent[text] = len(rows) > 0
		}
		if !hasParent[text] {
			return []Orphan{r.Orphan}, nil
		}
	}
	return nil, nil
}
