package movement

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/deferred"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/ops/shards"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

// Definition is the current definition of a table on the sources of a movement.
type Definition struct {
	// Table is read from the first source. It is nil if no source has the table.
	Table *move.Table
	// Digests is the value for Recopy.Definitions.
	Digests map[string]string
	// CreateSQL creates the table on a target, with all indexes.
	CreateSQL string
	// normalized holds the results of tabledef.Normalized, by source.
	normalized []string
}

// differentDefinitions returns the permanent error for a table on which two sources disagree.
func differentDefinitions(m *reshardv1.Movement, other int) error {
	a, b := m.GetSources()[0], m.GetSources()[other]
	return run.Permanent(fmt.Errorf("it differs between %s and %s; give it the same definition on all shards",
		shardPath(a.GetKeyspace(), a.GetShard()), shardPath(b.GetKeyspace(), b.GetShard())))
}

// ReadDefinition reads a table's definition from the sources. It returns a permanent error if they
// differ in more than their partitions.
func (j *Job) ReadDefinition(ctx context.Context, s *Sessions, spec *reshardv1.MovedTable) (*Definition, error) {
	d := &Definition{Digests: map[string]string{}}
	name := spec.GetName()
	unpartitioned := func(at int) string {
		return tabledef.StripPartitioning(d.normalized[at])
	}
	for i, e := range s.Movement.GetSources() {
		text, err := tabledef.Normalized(ctx, s.Sources[i], e.GetDatabase(), name)
		if err != nil {
			return nil, err
		}
		found, err := tabledef.Load(ctx, s.Sources[i], e.GetDatabase(), []string{name})
		if errors.Is(err, tabledef.ErrNoTable) {
			found, text = []*move.Table{nil}, ""
		} else if err != nil {
			return nil, err
		}
		d.normalized, d.Digests[e.GetShard()] = append(d.normalized, text), tabledef.Digest(text)
		if i == 0 {
			d.Table = found[0]
		}
		sameStructure := found[0] == nil && d.Table == nil
		if found[0] != nil && d.Table != nil {
			sameStructure = d.Table.SameSchema(found[0])
		}
		// Different versions print the same definition differently.
		sameVersion := s.Sources[i].ServerVersion() == s.Sources[0].ServerVersion()
		if !sameStructure || sameVersion && unpartitioned(i) != unpartitioned(0) {
			return nil, differentDefinitions(s.Movement, i)
		}
	}
	if d.Table == nil {
		return d, nil
	}
	onTarget := d.Table.WithName("", spec.GetInto())
	statements, err := readDefinitions(ctx, s.Sources[0], []*move.Table{d.Table}, []*move.Table{onTarget})
	d.CreateSQL = statements[onTarget.Name]
	return d, err
}

// OutdatedTargets returns the indexes of the targets on which a table is missing or does not match
// d. It counts deferred indexes as built, and ignores the non-unique indexes of a staging table. It
// returns a permanent error if the table could not be created there.
func (s *Sessions) OutdatedTargets(
	ctx context.Context, spec *reshardv1.MovedTable, d *Definition,
) (outdated []int, err error) {
	name := cmp.Or(spec.GetInto(), spec.GetName())
	for at, e := range s.Movement.GetTargets() {
		have, err := tabledef.Normalized(ctx, s.Targets[at], e.GetDatabase(), name)
		if err != nil {
			return nil, err
		}
		if spec.GetKeys() != "" {
			have = deferred.Completed(spec.GetKeys(), have)
		}
		want := d.normalized
		if s.Targets[at].ServerVersion() != s.Sources[0].ServerVersion() {
			printed, err := s.trialDefinition(ctx, at, name, d)
			if err != nil {
				return nil, err
			}
			// The trial has no constraints, so only their number can be compared.
			const constraint = "\n  CONSTRAINT "
			want = []string{printed}
			if strings.Count(have, constraint) == strings.Count(d.CreateSQL, constraint) {
				have = tabledef.StripConstraints(have)
			}
		}
		if !slices.ContainsFunc(want, func(text string) bool {
			if spec.GetInto() != "" {
				return matchesDefinition(tabledef.StripPlainIndexes(have),
					tabledef.StripPlainIndexes(tabledef.StripConstraints(text)))
			}
			return matchesDefinition(have, text)
		}) {
			outdated = append(outdated, at)
		}
	}
	// The sources may rotate partitions at different times, so a target that matches any of them is
	// current. To recreate a table, however, they must agree on one definition.
	for i, text := range d.normalized {
		if len(outdated) > 0 && s.Sources[i].ServerVersion() == s.Sources[0].ServerVersion() &&
			text != d.normalized[0] {
			return nil, differentDefinitions(s.Movement, i)
		}
	}
	return outdated, nil
}

// HelperName returns the name of a workflow's temporary table for the given purpose.
func HelperName(purpose, workflow string) string {
	return fmt.Sprintf("%s%s_%.6x", reserved.HelperTablePrefix, purpose, sha256.Sum256([]byte(workflow)))
}

// trialDefinition returns a definition without its constraints, as a target of another version
// prints it. This also shows that the target accepts it, before anything is dropped.
func (s *Sessions) trialDefinition(ctx context.Context, at int, name string, d *Definition) (string, error) {
	conn := s.Targets[at]
	e := s.Movement.GetTargets()[at]
	trial := HelperName("trial", s.Movement.GetWorkflow())
	if err := prepareForDDL(ctx, conn, e.GetDatabase()); err != nil {
		return "", err
	}
	if err := createPlaceholders(ctx, conn, d.CreateSQL); err != nil {
		return "", err
	}
	// An interrupted call may have left the trial table behind.
	drop := "DROP TABLE IF EXISTS " + value.Ident(trial)
	err := ExecAll(ctx, conn, drop,
		tabledef.Rename(tabledef.StripConstraints(d.CreateSQL), trial))
	if IsRejected(err) {
		return "", run.Permanent(fmt.Errorf("%s: %w", shardPath(e.GetKeyspace(), e.GetShard()), err))
	}
	text, readErr := tabledef.Normalized(ctx, conn, e.GetDatabase(), trial)
	return text, cmp.Or(err, readErr, ExecAll(ctx, conn, drop))
}

// IsRejected reports whether a server answered a statement with an error.
func IsRejected(err error) bool {
	_, ok := errors.AsType[*wire.MySQLError](err)
	return ok
}

// ExecAll runs statements in order until one fails.
func ExecAll(ctx context.Context, conn *client.Conn, statements ...string) error {
	for _, s := range statements {
		if _, err := conn.Exec(ctx, s); err != nil {
			return fmt.Errorf("%.60s: %w", strings.Join(strings.Fields(s), " "), err)
		}
	}
	return nil
}

// prepareForDDL initializes a session for creating and dropping the tables of a database.
func prepareForDDL(ctx context.Context, conn *client.Conn, database string) error {
	if err := conn.InitDB(ctx, database); err != nil {
		return err
	}
	// Tables are created and dropped one by one, while their parents or children may be missing.
	if _, err := conn.Exec(ctx, "SET foreign_key_checks = 0"); err != nil {
		return err
	}
	// Otherwise the server adds a default to TIMESTAMP columns without one. In older MariaDB
	// versions the variable is global only.
	if _, err := conn.Exec(ctx, "SET SESSION explicit_defaults_for_timestamp = ON"); !IsRejected(err) {
		return err
	}
	return nil
}

// AlterTarget calls do with a session in which it can change the tables of one target. The stored
// movement must already keep the streams away from those tables.
//
// It first fences the running streams. It checks fence while the session holds the server's lock
// for the movement, so a node that lost the workflow's lock cannot act after its successor.
func (j *Job) AlterTarget(
	ctx context.Context, m *reshardv1.Movement, at int, fence []topo.Cmp, do func(*client.Conn) error,
) error {
	e := m.GetTargets()[at]
	return j.OnPrimary(ctx, e, func(p *shards.Primary, conn *client.Conn) error {
		// A statement that waits for a metadata lock blocks the table's readers.
		err := cmp.Or(forEachStream(ctx, conn, m, applier.StopStream), prepareForDDL(ctx, conn, e.GetDatabase()),
			ExecAll(ctx, conn, "SET SESSION lock_wait_timeout = 2, wait_timeout = 60"))
		if err != nil {
			return err
		}
		_, rows, err := conn.QueryAll(ctx, move.LockStreamsSQL(move.StreamID(m, 0)))
		if err != nil || rows[0][0].String() != "1" {
			return cmp.Or(err, errors.New("the server did not grant the lock of the streams"))
		}
		if err := j.Topo.CheckLocksHeld(ctx, fence); err != nil {
			return err
		}
		if err := do(conn); err != nil {
			return fmt.Errorf("%s: %w", p.Path(), err)
		}
		return nil
	})
}
