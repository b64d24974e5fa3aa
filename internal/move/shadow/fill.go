package shadow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
)

// This file fills the target of a blocking change. The table does not change meanwhile, so it needs
// no key, and one statement copies all rows.

// Census describes what a shard needs to number its rows. It is zero unless the change makes a
// column AUTO_INCREMENT.
type Census struct {
	// Unnumbered counts the rows that need a value. All new values must exceed Highest.
	Unnumbered, Highest uint64
}

// TakeCensus counts the rows of the blocked table. swapped is true if it has the new definition.
func (c *Cutover) TakeCensus(ctx context.Context, swapped bool) (out Census, _ error) {
	if swapped {
		t, err := loadTable(ctx, c.Conn, c.GetDatabase(), c.GetTable())
		if err != nil || t.Definition.AutoIncrement() == nil {
			return out, err
		}
		out.Highest, err = c.highest(ctx, t, t.Definition.AutoIncrement().Name)
		return out, err
	}
	p, err := loadPlan(ctx, c.Conn, c.Change)
	if err != nil || p.numbered() == nil {
		return out, err
	}
	first, err := c.firstValue()
	if err != nil {
		return out, err
	}
	unnumbered := "TRUE"
	if p.renumbered.to != nil {
		unnumbered = p.needsNumber()
		if out.Highest, err = c.highest(ctx, p.source, p.renumbered.from.Name); err != nil {
			return out, err
		}
	}
	out.Highest = max(out.Highest, first-1)
	out.Unnumbered, err = c.queryNumber(ctx,
		"SELECT COUNT(*) FROM "+aliased(p.source, sourceAlias)+" WHERE "+unnumbered)
	return out, err
}

// firstValue returns the statement's AUTO_INCREMENT option, or 1.
func (c *Cutover) firstValue() (uint64, error) {
	s, err := c.statement(c.Conn)
	if err != nil {
		return 0, err
	}
	n, _ := strconv.ParseUint(s.Stmt.TableOptions().Value("AUTO_INCREMENT"), 10, 64) // 0 if it is absent
	return max(n, 1), nil
}

// highest returns the largest positive number in a column, which need not have an integer type.
func (c *Cutover) highest(ctx context.Context, t *table, column string) (uint64, error) {
	return c.queryNumber(ctx, "SELECT CAST(GREATEST(COALESCE(MAX(CAST("+value.Ident(column)+
		" AS DECIMAL(20))), 0), 0) AS UNSIGNED) FROM "+t.String()+move.NoView)
}

func (c *Cutover) queryNumber(ctx context.Context, sql string) (uint64, error) {
	_, rows, err := c.Conn.QueryAll(ctx, sql)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(rows[0][0].String(), 10, 64)
}

// Fill replaces the target's rows by those of the table, which must be blocked. Rows that need an
// AUTO_INCREMENT value get the ones that follow after. unnumbered is their number. If the statement
// fails on a row, the error is permanent; see IsPermanent.
func (c *Cutover) Fill(ctx context.Context, after, unnumbered uint64) error {
	p, err := loadPlan(ctx, c.Conn, c.Change)
	if err != nil {
		return err
	}
	target := c.qualified(c.Target())
	if err := c.execLocking(ctx, c.tag()+"TRUNCATE TABLE "+target, true, c.Target()); err != nil {
		return err
	}
	if p.numbered() != nil {
		if err := c.setCounter(ctx, after+1); err != nil {
			return err
		}
	}
	if err := c.copyAll(ctx, p); err != nil {
		return err
	}
	if column := p.numbered(); column != nil {
		// One statement gets consecutive values. A gap would reach the values of the next shard.
		highest, err := c.highest(ctx, p.target, column.Name)
		if err != nil {
			return err
		}
		if highest > after+unnumbered {
			return ddl.Refuse("the server has skipped values of column " + column.Name)
		}
	}
	if p.target.Definition.AutoIncrement() != nil {
		// The statement has reserved more values than it used, and TRUNCATE has reset the option.
		// The server raises the number above the rows.
		first, err := c.firstValue()
		if err != nil {
			return err
		}
		if err := c.setCounter(ctx, first); err != nil {
			return err
		}
	}
	if _, _, err := c.Conn.QueryAll(ctx, "ANALYZE TABLE "+target); err != nil {
		return err
	}
	d, err := c.loadDependents(ctx)
	if err != nil {
		return err
	}
	if d == nil {
		return errors.New("the table is not blocked")
	}
	d.Filled = true
	return c.saveDependents(ctx, d)
}

// copyAll copies all rows, and checks them against the foreign keys that the target gains.
func (c *Cutover) copyAll(ctx context.Context, p *plan) (err error) {
	settings := append(p.sessionSQL(c.Change), "SET auto_increment_increment = 1, auto_increment_offset = 1")
	if err := c.Conn.ExecAll(ctx, settings...); err != nil {
		return err
	}
	defer func() {
		// The session goes on to run other statements, which expect its usual settings.
		err = cmp.Or(err, c.Conn.ExecAll(ctx, move.SessionSQL()...))
	}()
	if err := p.fillClockTable(ctx, c.Conn, c.Change); err != nil {
		return err
	}
	err = c.insertAll(ctx, p)
	if isRejection(err) {
		return p.asPlain(ctx, c.Conn, c.Change, p.explain(ctx, c.Conn, c.Change, "TRUE", err))
	}
	if err != nil {
		return err
	}
	for _, k := range p.gained {
		parentJoin, isOrphan := p.orphans(k, p.target)
		_, rows, err := c.Conn.QueryAll(ctx,
			"SELECT 1 FROM "+aliased(p.target, "t")+parentJoin+" WHERE "+isOrphan+" LIMIT 1")
		if err != nil {
			return err
		}
		if len(rows) > 0 {
			return p.asPlain(ctx, c.Conn, c.Change, c.orphanError(k))
		}
	}
	return nil
}

// numberingOrder returns the ORDER BY clause by which rows get their AUTO_INCREMENT values, or "".
func (p *plan) numberingOrder(numbering migrationv1.Numbering) string {
	switch {
	case p.numbered() == nil:
		return ""
	case p.source.HasKey():
		return " ORDER BY " + join(p.source.KeyColumns(), ", ", func(_ int, name string) string {
			return p.source.column(name).in(sourceAlias)
		})
	case numbering != migrationv1.Numbering_NUMBERING_EQUAL:
		return "" // the order of insertion, as in ALTER TABLE
	}
	// The copies of a reference table may store their rows in different orders. A digest separates
	// the rows that compare as equal, and only identical rows remain tied.
	var digests []string
	for _, x := range p.copied {
		v := x.from.in(sourceAlias)
		switch {
		case x.from.isSpatial():
			v = "HEX(" + v + ")"
		case x.from.is("float"): // its text has only six digits
			v += " * 1e0"
		}
		digests = append(digests, "COALESCE(SHA2(CAST("+v+" AS BINARY), 256), '-')")
	}
	// The first column keeps the usual order of a list that was inserted by its code.
	var terms []string
	if len(p.copied) > 0 && slices.Contains([]string{"exact", "date", "text"}, p.copied[0].from.kind()) {
		terms = append(terms, p.copied[0].from.in(sourceAlias))
	}
	terms = append(terms, "SHA2(CONCAT("+strings.Join(append(digests, "''"), ", ")+"), 256)")
	return " ORDER BY " + strings.Join(terms, ", ")
}

// setCounter sets the AUTO_INCREMENT counter of the target.
func (c *Cutover) setCounter(ctx context.Context, next uint64) error {
	sql := fmt.Sprintf("%sALTER TABLE %s AUTO_INCREMENT = %d", c.tag(), c.qualified(c.Target()), next)
	return c.execLocking(ctx, sql, true, c.Target())
}

// Filled reports whether Fill has succeeded, and the table has been blocked ever since.
func (c *Cutover) Filled(ctx context.Context) (bool, error) {
	d, err := c.loadDependents(ctx)
	return d != nil && d.Filled, err
}

// insertAll copies all rows with one statement, in a transaction that holds the target.
func (c *Cutover) insertAll(ctx context.Context, p *plan) error {
	if err := c.Conn.ExecAll(ctx, "BEGIN", move.HoldTablesSQL(p.target.String())); err != nil {
		_, _ = c.Conn.Exec(ctx, "ROLLBACK") // closing the connection has the same effect
		return err
	}
	if _, err := c.Conn.Exec(ctx, p.insertSQL("TRUE", false)+p.numberingOrder(c.GetNumbering())); err != nil {
		_, _ = c.Conn.Exec(ctx, "ROLLBACK")
		return err
	}
	_, err := c.Conn.Exec(ctx, "COMMIT")
	return err
}
