package shadow

import (
	"context"
	"errors"
	"slices"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
)

// isDataError reports whether a server rejected the values of a row.
func isDataError(err error) bool {
	return errno.InClass(err, errno.ClassWarning, errno.ClassData, errno.ClassConstraint) ||
		errno.Is(err, errno.RowTooLarge, errno.NoDefault, errno.IncorrectValue, errno.WrongSRID, errno.CheckViolated,
			errno.InvalidString, errno.MariaDBCannotConvert, errno.CannotConvertString, errno.ImpossibleConversion,
			errno.NoPartitionForValue, errno.NoPartitionForRow,
			errno.IndexValueTruncated, errno.IndexValueOutOfRange, errno.IndexInvalidJSON, errno.IndexTooManyValues,
			errno.IndexValuesTooLarge, errno.IndexValueTooLong)
}

// isOwner reports whether this run owns the stream. In a transaction, it then stays the owner.
func (s *stream) isOwner(ctx context.Context, conn *client.Conn) (bool, error) {
	_, owner, err := conn.QueryAll(ctx, move.CheckStreamOwnerSQL(s.StreamID(), s.epoch))
	return len(owner) > 0, err
}

// transact runs fn in a transaction that commits only while this run owns the stream.
func (s *stream) transact(ctx context.Context, conn *client.Conn, fn func() error) error {
	if _, err := conn.Exec(ctx, "BEGIN"); err != nil {
		return err
	}
	isOwner, err := s.isOwner(ctx, conn)
	switch {
	case err != nil:
	case !isOwner:
		err = applier.ErrSuperseded
	default:
		if _, err = conn.Exec(ctx, s.holdTablesSQL()); err == nil {
			err = fn()
		}
	}
	if err != nil {
		_, _ = conn.Exec(ctx, "ROLLBACK") // closing the connection has the same effect
		return err
	}
	_, err = conn.Exec(ctx, "COMMIT")
	return err
}

// keysPerTransaction limits the rows that one transaction copies again.
const keysPerTransaction = 10 * maxKeys

// holdTablesSQL returns move.HoldTablesSQL for the tables that the stream writes. Dynamic SQL can
// replace even those.
func (s *stream) holdTablesSQL() string {
	if s.logsStagedRows() {
		return move.HoldTablesSQL(s.qualified(s.Target()), s.qualified(s.StagingTable()))
	}
	return move.HoldTablesSQL(s.qualified(s.Target()))
}

// recopy replaces the target's rows with the given keys by the source's current rows. It inserts
// only rows that satisfy the condition copied, because the copy phase has yet to reach the others.
// The keys in vacated belong to other rows than those of the target, and so keep no values.
func (s *stream) recopy(ctx context.Context, keys []move.Key, copied string, vacated map[string]bool) error {
	// Each further round has the next level of the subtrees that were removed. A row can be its own
	// ancestor, so done ends the search.
	done := map[string]bool{}
	for len(keys) > 0 {
		for group := range slices.Chunk(keys, keysPerTransaction) {
			copyGroup := func() error {
				err := s.replace(ctx, group, copied, vacated)
				if err != nil {
					return err
				}
				return s.lookAhead(ctx)
			}
			if err := s.transact(ctx, s.conn, copyGroup); err != nil {
				return err
			}
		}
		children, err := s.childrenOfRemoved(ctx, keys, vacated)
		if err != nil {
			return err
		}
		keys = nil
		for _, k := range children {
			if id := k.String(); !done[id] {
				done[id] = true
				keys = append(keys, k)
				delete(s.suspects, id) // it has changed since it was compared
			}
		}
	}
	return nil
}

// replace removes all rows before it inserts any, so that unique values can move between them.
func (s *stream) replace(ctx context.Context, keys []move.Key, copied string, vacated map[string]bool) error {
	var statements []string
	if s.plan.keep {
		statements = append(statements, "DELETE FROM "+s.plan.temporary(stashTable))
		// These rows are deleted before their values can be stashed.
		ended := slices.DeleteFunc(slices.Clone(keys), func(k move.Key) bool { return !vacated[k.String()] })
		for batch := range slices.Chunk(ended, maxKeys) {
			statements = append(statements, s.plan.deleteSQL(batch))
		}
	}
	if len(s.plan.lossy) > 0 {
		statements = append(statements, "DELETE FROM "+s.plan.temporary(atSwapTable))
	}
	for batch := range slices.Chunk(keys, maxKeys) {
		statements = append(statements, s.plan.removeSQL(batch)...)
	}
	if err := s.conn.ExecAll(ctx, statements...); err != nil {
		return err
	}
	for batch := range slices.Chunk(keys, maxKeys) {
		if err := s.insert(ctx, batch, copied); err != nil {
			return err
		}
		if err := s.checkParents(ctx, s.conn, s.plan.inSource(batch)); err != nil {
			return err
		}
		if err := s.stageKeys(ctx, batch); err != nil {
			return err
		}
	}
	return nil
}

// insert copies rows that were removed from the target. It finds a rejected row by bisection.
func (s *stream) insert(ctx context.Context, keys []move.Key, copied string) error {
	err := s.insertAgain(ctx, keys, copied)
	switch {
	case !isDataError(err):
		return err
	case len(keys) > 1:
		// A failed statement is rolled back as a whole, so none of these rows was inserted.
		if err := s.insert(ctx, keys[:len(keys)/2], copied); err != nil {
			return err
		}
		return s.insert(ctx, keys[len(keys)/2:], copied)
	case errno.Is(err, errno.DuplicateEntry):
		return s.resolveDuplicate(ctx, keys[0], copied)
	}
	return s.misfit(ctx, keys[0], err)
}

// resolveDuplicate inserts a row that conflicts with a row of the target. That row may be stale, so
// it is removed and copied in the same statement, and so on for further conflicts. A duplicate is
// real only if it occurs within one statement, which reads one snapshot of the source.
func (s *stream) resolveDuplicate(ctx context.Context, key move.Key, copied string) error {
	keys := []move.Key{key}
	for range maxKeys {
		err := s.insertAgain(ctx, keys, copied)
		if err == nil {
			return s.stageKeys(ctx, keys)
		}
		if !errno.Is(err, errno.DuplicateEntry) {
			return s.findMisfit(ctx, keys, copied, err)
		}
		other, findErr := s.findConflict(ctx, s.plan.inSource(keys)+" AND "+copied)
		switch {
		case findErr != nil:
			return s.findMisfit(ctx, keys, copied, findErr)
		case other == nil: // the source has changed again
		case !slices.ContainsFunc(keys, func(k move.Key) bool { return slices.Equal(k, other) }):
			if err := s.conn.ExecAll(ctx, s.plan.removeSQL([]move.Key{other})...); err != nil {
				return err
			}
			keys = append(keys, other)
		default:
			// Both rows came from the same statement, so the source really has the duplicate.
			if slices.Equal(key, other) {
				other = keys[len(keys)-1]
			}
			return s.rowError(key,
				rowdata.Errorf("%w; row (%s) has the same value", s.reword(err), other.Printable()))
		}
	}
	return rowdata.Errorf("row (%s) keeps conflicting with other rows that are changing", key.Printable())
}

// findMisfit names the row among keys that has caused a data error. It returns other errors as they
// are.
func (s *stream) findMisfit(ctx context.Context, keys []move.Key, copied string, cause error) error {
	for i := 0; isDataError(cause) && i < len(keys); i++ {
		err := s.insertAgain(ctx, keys[i:i+1], copied)
		if isDataError(err) && !errno.Is(err, errno.DuplicateEntry) {
			return s.misfit(ctx, keys[i], err)
		}
	}
	return cause
}

// findConflict returns the key of a target row that conflicts with one of the selected rows, or
// nil.
func (s *stream) findConflict(ctx context.Context, condition string) (move.Key, error) {
	statements := s.plan.findConflictSQL(condition)
	err := s.conn.ExecAll(ctx, "SAVEPOINT conflict", statements[0], statements[1], "ROLLBACK TO SAVEPOINT conflict")
	if err != nil {
		return nil, err
	}
	_, rows, err := s.conn.QueryAll(ctx, statements[2])
	if err != nil || rows[0][0].IsNull() {
		return nil, err
	}
	return s.plan.scan.KeyOf(client.Raw(rows[0])), nil
}

// misfit returns the error for a row that the server has rejected.
func (s *stream) misfit(ctx context.Context, key move.Key, cause error) error {
	cause = s.plan.explain(ctx, s.conn, s.Change, s.plan.inSource([]move.Key{key}), cause)
	_, isGuard := errors.AsType[guard](cause)
	if _, isServers := errors.AsType[*rewordedError](cause); !isGuard && !isServers {
		return cause
	}
	return s.rowError(key, cause)
}

func (s *stream) rowError(key move.Key, cause error) error {
	row := join(s.plan.key, ", ", func(i int, k pair) string {
		return k.from.Name + " = " + key[i:i+1].Printable().Quote(rowdata.Show)
	})
	return errcode.Wrap(errcode.RowDoesNotFit, cause, rowdata.Of(row), s.GetTable())
}

// queryKeys runs a query whose rows start with a source key.
func (s *stream) queryKeys(ctx context.Context, conn *client.Conn, sql string) (keys []move.Key, _ error) {
	_, rows, err := conn.QueryAll(ctx, sql)
	for _, r := range rows {
		keys = append(keys, s.plan.scan.KeyOf(client.Raw(r)))
	}
	return keys, err
}
