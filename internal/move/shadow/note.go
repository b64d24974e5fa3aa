package shadow

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/ddlnote"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// GeneratesValues reports whether a change fills a column with values that another run of its
// statement would not repeat. The rows of a shadow table are not in a merged binlog.
func (c Change) GeneratesValues(s *ddl.Alter) bool {
	numbers := c.Numbering != nil ||
		slices.ContainsFunc(s.Stmt.AddedColumns(), func(column *parse.ColumnDef) bool { return column.AutoIncrement })
	defaults := ddl.FillExprs(s.Stmt)
	if c.FillTimeMicros != nil {
		defaults = slices.DeleteFunc(defaults, dependsOnlyOnClock)
	}
	return numbers || ddl.FindImpure(defaults, ddl.VariesBetweenServers|props.Clock) != nil
}

// blankSwapNote returns the note of the swap without its statements.
func (c Change) blankSwapNote() ddlnote.Note {
	return ddlnote.Note{
		Scope:    ddlnote.ScopeOf(len(c.GetShards())),
		ID:       fmt.Sprintf("%s %d %.4x", c.GetId(), c.GetGeneration(), sha256.Sum256([]byte(c.GetSql()))),
		Subject:  &ddlnote.Subject{Database: c.GetDatabase(), Table: c.GetTable()},
		Database: c.ClientDatabase(), TimeZone: c.GetTimeZone(),
	}
}

// swapNote returns the note that tells a merged binlog what the swap amounts to.
func (c *Cutover) swapNote() ddlnote.Note {
	note := c.blankSwapNote()
	s, err := c.statement(c.Conn)
	// A note with Stop is written only while the keyspace has no log, because the control node has
	// looked for one, and claim.StartsLog waits for the cutover.
	if c.lacksStaging {
		note.Stop = "a migration has brought back values or constraints of " + c.GetTable()
	}
	switch {
	case c.Moves():
	case c.Stages():
		note.TimeZone = "+00:00"
		for _, sql := range c.replacement {
			note.SQL = append(note.SQL, []byte(sql))
		}
	case err != nil:
		note.Stop = "the change of " + c.GetTable() + " cannot be parsed"
	case !c.Forward():
		for _, sql := range c.revert.statements {
			note.SQL = append(note.SQL, []byte(sql))
		}
	case c.GeneratesValues(s):
		note.Stop = "a migration has filled a column of " + c.GetTable()
	default:
		note.SQL = [][]byte{[]byte(c.replicaSQL())}
		note.Now = c.GetFillTimeMicros()
	}
	return note
}

// replicaSQL returns the submitted statement. A migration ignores ALGORITHM and LOCK, for which a
// server could refuse it, so those are left out.
func (c *Cutover) replicaSQL() string {
	sql := cmp.Or(c.GetSubmittedSql(), c.GetSql())
	s, err := ddl.ParseAlter(sql, ddl.ModeOf(c.GetSqlMode(), c.Conn.ServerVersion()))
	isMethod := func(clause parse.AlterClause) bool {
		_, ok := clause.(*parse.MethodClause)
		return ok
	}
	begin := "ALTER TABLE " + value.Ident(c.GetTable()) + " "
	switch {
	case err != nil:
		return sql
	case c.avoidsInstant: // a replica would choose INSTANT, and damage the key
		begin += "ALGORITHM = INPLACE, "
	case !slices.ContainsFunc(s.Stmt.Clauses, isMethod):
		return sql
	}
	return begin + s.Clauses(s.Table, nil)
}
