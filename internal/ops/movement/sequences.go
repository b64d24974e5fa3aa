package movement

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/ops/movement/preflight"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// The definition of a MariaDB sequence moves like that of a view. Its position counts only at the
// home of its database, and moves during the cutover. See docs/design/whole-schemas.md.

const (
	// placeholderComment marks a sequence that exists only because a table's default needs it.
	placeholderComment = "pelorus placeholder"
	// sequenceMargin is the number of values that a target skips if the source stays writable.
	// maxMarginShare limits that to a fraction of the values that are left.
	sequenceMargin, maxMarginShare = 100_000, 100
	// sequenceColumns are all columns of a sequence, in their order.
	sequenceColumns = "next_not_cached_value, minimum_value, maximum_value, start_value, `increment`, cache_size, " +
		"cycle_option, cycle_count"
)

// placeholderSQL returns the statements that must precede a CREATE TABLE, because a server refuses
// a default whose sequence is missing. copyObjects later replaces the definitions.
func placeholderSQL(createTable string) (statements []string) {
	for _, use := range tabledef.SequenceUses(createTable) {
		if use.Database == "" {
			statements = append(statements,
				"CREATE SEQUENCE IF NOT EXISTS "+value.Ident(use.Name)+" COMMENT = "+value.String(placeholderComment))
		}
	}
	return statements
}

func createPlaceholders(ctx context.Context, conn *client.Conn, createTable string) error {
	return ExecAll(ctx, conn, placeholderSQL(createTable)...)
}

// isPlaceholder reports whether an object, which may be nil, comes from placeholderSQL.
func isPlaceholder(o *stored.Object) bool {
	return stored.IsSequence(o) && bytes.Contains(o.GetSql(), []byte(placeholderComment))
}

func (p *objectPlan) sourceHasSequences() bool {
	return slices.ContainsFunc(p.source.GetObjects(), stored.IsSequence)
}

// sequencesOf returns the names of the sequences that move with a part.
func sequencesOf(part *reshardv1.Movement) (names []string) {
	for _, r := range part.GetObjects() {
		if r.GetKind() == stored.Sequence && !r.GetGone() {
			names = append(names, r.GetName())
		}
	}
	return names
}

// checkSequences reports what would make two copies of a sequence hand out values. moved has the
// tables of the part, whose target database must be in vschemas.
func checkSequences(part *reshardv1.Movement, vschemas *vschema.Cluster, moved *catalog.Shard) error {
	var errs []error
	sequences := sequencesOf(part)
	target := vschemas.Database(move.TargetDatabase(part))
	for _, t := range moved.Tables {
		for _, c := range t.Columns {
			if !c.DefaultIsExpr {
				continue
			}
			for _, use := range tabledef.SequenceUses(c.Default) {
				column := "column " + c.Name + " of table " + t.Name
				switch {
				case !slices.Contains(sequences, use.Name):
					errs = append(errs, preflight.Obstacle(column,
						"its default uses sequence "+use.Name+", which moves only with all tables of its database",
						"move all tables, or drop the default"))
				case !isAtHome(target, t.Name):
					errs = append(errs, preflight.Obstacle(column,
						"each shard would fill it from its own copy of sequence "+use.Name,
						"drop the default and insert NEXT VALUE FOR the sequence, or leave the table unsharded"))
				}
			}
		}
	}
	return errors.Join(errs...)
}

// isAtHome reports whether only the home of a database has rows of a table.
func isAtHome(db *vschema.Database, table string) bool {
	t := db.Table(table)
	if !db.Sharded || t == nil {
		return true
	}
	return len(t.Pinned) > 0 && bytes.Equal(t.Pinned, db.Home)
}

// advanceServerSequences makes the sequences on the targets continue after those on the sources,
// whose writes must be stopped. It may be repeated.
func (j *Job) advanceServerSequences(ctx context.Context, m *reshardv1.Movement) error {
	parts := slices.DeleteFunc(move.Parts(m),
		func(part *reshardv1.Movement) bool { return len(sequencesOf(part)) == 0 })
	return cmp.Or(ForEachPart(ctx, parts, func(i int) error { return j.advanceSequencesOf(ctx, parts[i]) })...)
}

func (j *Job) advanceSequencesOf(ctx context.Context, part *reshardv1.Movement) error {
	from, err := j.homeOf(ctx, part, part.GetSources())
	if err != nil || from < 0 { // the home stays where it is
		return err
	}
	to, err := j.homeOf(ctx, part, part.GetTargets())
	if err != nil {
		return err
	}
	if to < 0 {
		return fmt.Errorf("move the sequences of %s: no target has the database's home", move.SourceDatabase(part))
	}
	source := part.GetSources()[from]
	target := part.GetTargets()[to]
	// A reshard makes its sources read-only. Other movements block tables with triggers, which a
	// sequence cannot have, so it hands out values until the gateways have seen the switch.
	margin := int64(sequenceMargin)
	if move.Reshards(part) && !move.AcrossKeyspaces(part) { // the part of an import has that kind too
		margin = 0
	}
	var inserts [][]string // a transaction for each sequence
	if err := j.OnPrimary(ctx, source, func(_ *shards.Primary, conn *client.Conn) error {
		for _, name := range sequencesOf(part) {
			row, err := readSequence(ctx, conn, source.GetDatabase(), name, margin)
			if err != nil {
				return fmt.Errorf("read sequence %s.%s: %w", source.GetDatabase(), name, err)
			}
			// An insert replaces the only row and discards the cache. Unlike SETVAL, it also
			// accepts the position of a sequence that has run out.
			// Without the checks, "pelorus undo" does not take the insert for a client's.
			sequence := value.Ident(target.GetDatabase()) + "." + value.Ident(name)
			inserts = append(inserts, []string{
				"BEGIN", move.HoldTablesSQL(sequence),
				"SET STATEMENT foreign_key_checks = 0 FOR INSERT INTO " + sequence + " VALUES (" + row + ")", "COMMIT",
			})
			shards.ReportProgress(ctx)
		}
		return nil
	}); err != nil {
		return err
	}
	return j.OnPrimary(ctx, target, func(p *shards.Primary, conn *client.Conn) error {
		for _, insert := range inserts {
			if err := ExecAll(ctx, conn, insert...); err != nil {
				_, _ = conn.Exec(ctx, "ROLLBACK") // closing the connection has the same effect
				return fmt.Errorf("advance a sequence on %s: %w", p.Path(), err)
			}
			shards.ReportProgress(ctx)
		}
		return nil
	})
}

// readSequence returns the row of a sequence as SQL values, with its position advanced by margin
// values. The stored position is already past everything in the server's cache.
func readSequence(ctx context.Context, conn *client.Conn, database, name string, margin int64) (string, error) {
	_, rows, err := conn.QueryAll(ctx,
		"SELECT "+sequenceColumns+" FROM "+value.Ident(database)+"."+value.Ident(name)+move.NoView)
	if err != nil || len(rows) != 1 {
		return "", cmp.Or(err, errors.New("the server returned no row"))
	}
	numbers := make([]*big.Int, len(rows[0])) // since MariaDB 11.5, they may be unsigned
	texts := make([]string, len(numbers))
	for i, v := range rows[0] {
		n, ok := new(big.Int).SetString(v.String(), 10)
		if !ok {
			return "", errors.New("the server returned a value that is not an integer")
		}
		numbers[i] = n
		texts[i] = n.String()
	}
	texts[0] = skipValues(numbers[0], numbers[1], numbers[2], numbers[4], margin).String()
	return strings.Join(texts, ", "), nil
}

// skipValues returns the position of a sequence after count further values, or fewer if it has few
// left. It keeps the step, because Hibernate takes each value as the end of a block of that size.
func skipValues(next, minimum, maximum, increment *big.Int, count int64) *big.Int {
	step, end := increment, maximum
	switch increment.Sign() {
	case -1:
		end = minimum
	case 0: // the server then uses auto_increment_increment, and aligns the position itself
		step = big.NewInt(1)
	}
	skipped := new(big.Int).Sub(end, next)
	skipped.Quo(skipped, step) // this is -1 or 0 for a sequence that has run out
	skipped.Quo(skipped, big.NewInt(maxMarginShare))
	if limit := big.NewInt(count); skipped.Cmp(limit) > 0 {
		skipped = limit
	}
	return new(big.Int).Add(next, skipped.Mul(skipped, step))
}
