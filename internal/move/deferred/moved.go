package deferred

import (
	"context"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/loader"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// This file has what movements need to know about the tables on their targets.

const (
	// duplicatesPageRows limits the keys that Duplicates holds in memory.
	duplicatesPageRows = 1000
	// duplicatesSession makes a server sort by the whole value of the longest possible key.
	duplicatesSession = loader.PatientSessionSQL + ", max_sort_length = 32768, sort_buffer_size = 16777216"
)

// TableOf describes a table on a target of a movement.
func TableOf(t move.DeferredTable) Table {
	return Table{Database: t.Database, Name: t.Name, Want: t.Spec.GetKeys(), Owner: t.Part.GetWorkflow()}
}

// State says which indexes a table has yet to get.
type State uint8

// The states of a table. One that lacks unique keys may lack plain indexes too. A missing table
// counts as complete.
const (
	Complete State = iota
	LacksPlainIndexes
	LacksUniqueKeys
)

// State reads the state of the table on a server.
func (t Table) State(ctx context.Context, conn tabledef.Conn) (State, error) {
	have, err := t.Have(ctx, conn)
	switch {
	case err != nil, HasPendingUnique(t.Want, have):
		return LacksUniqueKeys, err
	case IsPending(have):
		return LacksPlainIndexes, nil
	}
	return Complete, nil
}

// Reset logs a statement that gives all servers the placeholders again. It must precede the writes
// of clients after an unfinished Build, which may have left a unique key on only some servers.
func (t Table) Reset(ctx context.Context, primary tabledef.Conn) error {
	have, err := t.Have(ctx, primary)
	if err != nil || !HasPendingUnique(t.Want, have) {
		return err
	}
	d, all := parseIndexes(have)
	marked := slices.DeleteFunc(slices.Clone(all), func(x index) bool { return !x.isMarked() })
	return tabledef.Exec(ctx, t.Owner, primary, "ALTER TABLE "+t.String()+" "+placeholdersFor(d, all, marked).clauses())
}

// Duplicates calls remove with the keys of the rows that violate the deferred unique keys, in
// pages. It omits the first row with each value. remove must delete them in another session than
// conn, which is unusable after an error. The server sorts the table once for each unique key.
func (t Table) Duplicates(ctx context.Context, conn *client.Conn, remove func(*move.Table, []move.Key) error) error {
	have, err := t.Have(ctx, conn)
	if err != nil {
		return err
	}
	loaded, err := tabledef.LoadOne(ctx, conn, t.Database, t.Name)
	if err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, duplicatesSession); err != nil {
		return err
	}
	for _, key := range PendingUnique(t.Want, have) {
		parts := make([]string, len(key.Parts))
		for i, part := range key.Parts {
			parts[i] = value.Ident(part.Column.Name)
			if part.Prefix > 0 {
				parts[i] = fmt.Sprintf("LEFT(%s, %d)", parts[i], part.Prefix)
			}
		}
		if err := eachPage(ctx, conn, loaded, loaded.DuplicatesSQL(parts), remove); err != nil {
			return fmt.Errorf("remove the duplicates of key %s from table %s: %w", key.Name.Name, t.Name, err)
		}
	}
	return nil
}

// eachPage calls visit with the keys that a query returns.
func eachPage(
	ctx context.Context, conn *client.Conn, t *move.Table, query string, visit func(*move.Table, []move.Key) error,
) error {
	rows, err := conn.Query(ctx, query)
	if err != nil {
		return err
	}
	var page []move.Key
	for rows.Next() {
		page = append(page, t.KeyOf(rows.Values()))
		if len(page) < duplicatesPageRows {
			continue
		}
		if err := visit(t, page); err != nil {
			return err
		}
		page = nil
	}
	if err := rows.Close(); err != nil || len(page) == 0 {
		return err
	}
	return visit(t, page)
}
