package dml

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/exact"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

const noForeignKeyChecks = "foreign_key_checks = OFF"

// verbWith returns the first word of a statement, with settings that last only for that statement.
func (r *run) verbWith(verb string, settings ...string) string {
	switch {
	case len(settings) == 0:
		return verb
	case r.s.MariaDB():
		return "SET STATEMENT " + strings.Join(settings, ", ") + " FOR " + verb
	}
	return verb + " /*+ SET_VAR(" + strings.Join(settings, ") SET_VAR(") + ") */"
}

// relocate moves a row to the shard of id, unless it is there already.
func (s *storedTable) relocate(ctx context.Context, row *storedRow, id []byte) error {
	to, err := s.shardOf(id)
	if err != nil || to == row.shard {
		return err
	}
	from := *row
	if err := s.reinsert(ctx, row, to); err != nil {
		return err
	}
	// ON UPDATE CASCADE has given the children the new key, but has left them on the old shard.
	return s.forEachChild(ctx, &from, func(child *storedTable, row *storedRow) error {
		if child.table.Primary() != nil && len(child.table.Owned()) == 0 {
			if e, err := child.entry(child.table.Primary(), row); err == nil && slices.Equal(e.id, id) {
				return child.relocate(ctx, row, id)
			}
		}
		return s.cannotMove("rows of " + child.table.Name + " refer to it")
	})
}

func (s *storedTable) cannotMove(reason string) error {
	return errcode.New(errcode.RowMove, s.table.String(), reason)
}

// checkMovable refuses to move a row if DELETE and INSERT would have effects that UPDATE lacks.
func (s *storedTable) checkMovable() error {
	switch {
	case s.narrow:
		return s.cannotMove("stored code changed its sharding key")
	case s.def.Versioned:
		return s.cannotMove("the table is system-versioned")
	case s.def.Drift != nil:
		return s.cannotMove("the shards disagree about the table's definition")
	}
	k := s.env.Catalog.Keyspace(s.table.Keyspace.Name)
	for _, t := range s.def.Triggers {
		if t.Event != "UPDATE" {
			return s.cannotMove("that would fire " + t.Event + " trigger " + t.Name)
		}
		if slices.ContainsFunc(parse.Lexemes([]byte(t.Body), s.s.Mode()), func(x parse.Lexeme) bool {
			return k.Table(x.Name) != nil || k.Function(x.Name) != nil || x.Word == "CALL"
		}) {
			return s.cannotMove("trigger " + t.Name + " may use tables on the row's old shard")
		}
	}
	return nil
}

// reinsert deletes a row without cascading, and inserts it on a shard, which checks its keys.
func (s *storedTable) reinsert(ctx context.Context, row *storedRow, to exec.ShardRef) error {
	if err := s.checkMovable(); err != nil {
		return err
	}
	where, err := s.match(s.key, pick(row.values, s.key))
	if err != nil {
		return err
	}
	insert, err := s.insertSQL(row)
	if err != nil {
		return s.cannotMove(err.Error())
	}
	ok, err := exec.WriteInternal(ctx, s.s, row.shard, fmt.Appendf(nil, "%s FROM %s WHERE %s LIMIT 1",
		s.verbWith("DELETE", noForeignKeyChecks), value.Ident(s.table.Name), where))
	if err != nil {
		return err
	}
	if ok.Affected != 1 {
		return s.cannotMove("its key does not identify it")
	}
	row.shard = to
	_, err = exec.WriteInternal(ctx, s.s, to, insert)
	return err
}

// insertSQL returns an INSERT that stores a row unchanged, even if the session's sql_mode would
// reject it.
func (s *storedTable) insertSQL(row *storedRow) ([]byte, error) {
	settings := []string{"sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO'"}
	// A generated column may depend on the session's time zone.
	utc := !slices.ContainsFunc(s.def.Columns, func(c catalog.Column) bool { return c.Generated != "" })
	if utc {
		settings = append(settings, "time_zone = '+00:00'")
	}
	var names []string
	var values []byte
	for i := range s.def.Columns {
		c := &s.def.Columns[i]
		if c.Generated != "" {
			continue
		}
		var err error
		if values, err = exact.AppendLiteral(append(values, ','), row.values[i], &c.Type); err != nil {
			return nil, err
		}
		names = append(names, value.Ident(c.Name))
	}
	return fmt.Appendf(nil, "%s INTO %s (%s) VALUES (%s)",
		s.verbWith("INSERT", settings...), value.Ident(s.table.Name), strings.Join(names, ","), values[1:]), nil
}

// forEachChild calls f for the rows on parent's shard that refer to it through a foreign key.
func (s *storedTable) forEachChild(
	ctx context.Context, parent *storedRow, f func(*storedTable, *storedRow) error,
) error {
	for _, def := range s.env.Catalog.Keyspace(s.table.Keyspace.Name).Tables() {
		for _, fk := range def.ForeignKeys {
			if fk.ParentDatabase != "" || fk.ParentTable != s.def.Name {
				continue
			}
			t, columns := s.table.Keyspace.Table(def.Name), s.positions(fk.ParentColumns)
			if t == nil || slices.Contains(columns, -1) {
				return s.cannotMove("rows of " + def.Name + " may refer to it")
			}
			child, err := s.storedTable(t)
			if err != nil {
				return err
			}
			rows, err := child.referring(ctx, parent.shard, fk.Columns, pick(parent.values, columns))
			for i := 0; err == nil && i < len(rows); i++ {
				err = f(child, rows[i])
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// referring returns the rows whose foreign key has the given values.
func (s *storedTable) referring(
	ctx context.Context, shard exec.ShardRef, columns []string, values [][]byte,
) (_ []*storedRow, err error) {
	where := []byte("TRUE")
	for i, name := range columns {
		if values[i] == nil {
			return nil, nil
		}
		if where, err = appendEquals(append(where, " AND "...), s.def.Column(name), values[i], false); err != nil {
			return nil, err
		}
	}
	return s.read(ctx, shard, where)
}
